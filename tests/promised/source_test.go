package promised

import (
	"archive/tar"
	"bytes"
	"errors"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/kvd-io/kvd"

// checkout extracts a commit's Go files into a temporary directory, and returns that directory.
func checkout(t *testing.T, commit string) string {
	t.Helper()
	archive, err := exec.Command("git", "-C", top, "archive", commit).Output()
	require.NoError(t, err, "commit %s is not in this clone: it needs the whole history", commit)
	dir := t.TempDir()
	for files := tar.NewReader(bytes.NewReader(archive)); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		require.NoError(t, err)
		if name := path.Base(header.Name); path.Ext(name) != ".go" && name != "go.mod" {
			continue
		}
		content, err := io.ReadAll(files)
		require.NoError(t, err)
		to := filepath.Join(dir, filepath.FromSlash(header.Name))
		require.NoError(t, os.MkdirAll(filepath.Dir(to), 0o755))
		require.NoError(t, os.WriteFile(to, content, 0o644))
	}
}

// dependencies returns an importer for the packages of other modules, at the versions in the
// current go.mod. A program that upgrades to the current kvd gets these versions.
func dependencies(t *testing.T) types.Importer {
	t.Helper()
	imports := golist(t, "-f", `{{join .Imports "\n"}}`, "./...")
	slices.Sort(imports)
	imports = slices.DeleteFunc(slices.Compact(imports), func(name string) bool { return ours(name) || name == "C" || name == "unsafe" })
	exports := map[string]string{}
	for _, line := range golist(t, append([]string{"-export", "-f", "{{.ImportPath}} {{.Export}}"}, imports...)...) {
		name, file, _ := strings.Cut(line, " ")
		exports[name] = file
	}
	return importer.ForCompiler(token.NewFileSet(), "gc", func(name string) (io.ReadCloser, error) { return os.Open(exports[name]) })
}

func golist(t *testing.T, args ...string) []string {
	t.Helper()
	list := exec.Command("go", append([]string{"list"}, args...)...)
	list.Dir, list.Stderr = top, os.Stderr
	out, err := list.Output()
	require.NoError(t, err)
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}

func ours(name string) bool { return name == module || strings.HasPrefix(name, module+"/") }

// source is the module at one commit. It implements types.Importer by type-checking the
// declarations of the module's packages.
type source struct {
	dir      string
	others   types.Importer
	files    *token.FileSet
	packages map[string]*types.Package
}

// packagesOf loads all packages of a commit that an external program can import.
func packagesOf(t *testing.T, commit string, others types.Importer) map[string]*types.Package {
	t.Helper()
	s := &source{dir: checkout(t, commit), others: others, files: token.NewFileSet(), packages: map[string]*types.Package{}}
	importable := map[string]*types.Package{}
	require.NoError(t, filepath.WalkDir(s.dir, func(at string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || at == s.dir {
			return err
		}
		name := entry.Name()
		_, err = os.Stat(filepath.Join(at, "go.mod"))
		if err == nil || name == "internal" || name == "testdata" || strings.HasPrefix(name, ".") || strings.HasPrefix(name, "_") {
			return filepath.SkipDir
		}
		inside, err := filepath.Rel(s.dir, at)
		if err != nil {
			return err
		}
		p, err := s.Import(path.Join(module, filepath.ToSlash(inside)))
		if none := (*build.NoGoError)(nil); errors.As(err, &none) {
			return nil
		}
		if err == nil && p.Name() != "main" {
			importable[p.Path()] = p
		}
		return err
	}))
	require.NotEmpty(t, importable)
	return importable
}

func (s *source) Import(name string) (*types.Package, error) {
	if !ours(name) {
		return s.others.Import(name)
	}
	if p := s.packages[name]; p != nil {
		return p, nil
	}
	found, err := build.ImportDir(filepath.Join(s.dir, filepath.FromSlash(strings.TrimPrefix(name, module))), 0)
	if err != nil {
		return nil, err
	}
	var sources []*ast.File
	for _, file := range slices.Concat(found.GoFiles, found.CgoFiles) {
		parsed, err := parser.ParseFile(s.files, filepath.Join(found.Dir, file), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		sources = append(sources, parsed)
	}
	// Ignore type errors: function bodies are skipped, and imports that only they use may be
	// missing.
	check := types.Config{Importer: s, IgnoreFuncBodies: true, FakeImportC: true, Error: func(error) {}}
	p, _ := check.Check(name, s.files, sources, nil)
	s.packages[name] = p
	return p, nil
}
