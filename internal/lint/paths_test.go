package lint

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// tree is an index of the repository's files and directories.
type tree struct {
	// ends holds every path and each of its suffixes after a slash, so "shard/read.go" is also
	// found as "read.go".
	ends map[string]bool
	// paths holds whole paths only.
	paths map[string]bool
	// tops are the directories at the root.
	tops map[string]bool
}

func newTree(paths []string) *tree {
	all := &tree{ends: map[string]bool{}, paths: map[string]bool{}, tops: map[string]bool{}}
	for _, file := range paths {
		for at := file; at != "."; at = path.Dir(at) {
			if at != file && !strings.Contains(at, "/") {
				all.tops[at] = true
			}
			all.paths[at] = true
			for end := at; end != ""; _, end, _ = strings.Cut(end, "/") {
				all.ends[end] = true
			}
		}
	}
	return all
}

// missing reports whether word names a file or package that does not exist. A path is relative to
// the root or to dir. A bare file name may match a file in any directory.
func (r *tree) missing(word, dir string) bool {
	word = strings.TrimSuffix(word, "/")
	if strings.ContainsAny(word, "*<>${}|=:@ ") || path.IsAbs(word) {
		return false
	}
	top, _, deep := strings.Cut(word, "/")
	source := strings.HasSuffix(word, ".go") || strings.HasSuffix(word, ".proto") || strings.HasSuffix(word, ".md")
	switch {
	case deep && r.tops[top]:
		return !r.paths[word]
	case source:
		return !r.ends[word] && !r.paths[path.Join(dir, word)]
	}
	return false
}

var (
	quoted = regexp.MustCompile("`([^`\n]+)`")
	linked = regexp.MustCompile(`\]\(([^)#\s]+)[^)]*\)`)
	// sourceFile matches the name of a source file in a comment.
	sourceFile = regexp.MustCompile(`[\w./-]*\w\.(?:go|proto|md)\b`)
)

func TestDocsReferToExistingPaths(t *testing.T) {
	top, all := root(t), newTree(files(t))
	pages := 0
	for _, page := range files(t) {
		// Outside docs, check only Markdown files at most one directory deep. Deeper files belong
		// to other modules.
		if !strings.HasSuffix(page, ".md") || strings.Count(page, "/") > 1 && !strings.HasPrefix(page, "docs/") {
			continue
		}
		pages++
		content, err := os.ReadFile(filepath.Join(top, page))
		require.NoError(t, err)
		for number, line := range strings.Split(string(content), "\n") {
			for _, match := range quoted.FindAllStringSubmatch(line, -1) {
				if all.missing(match[1], path.Dir(page)) {
					t.Errorf("%s:%d: there is no %s", page, number+1, match[1])
				}
			}
			for _, match := range linked.FindAllStringSubmatch(line, -1) {
				if target := match[1]; !strings.Contains(target, ":") && !all.paths[path.Join(path.Dir(page), target)] {
					t.Errorf("%s:%d: the link to %s leads nowhere", page, number+1, target)
				}
			}
		}
	}
	require.NotZero(t, pages)
}

func TestCommentsNameFilesThatExist(t *testing.T) {
	all := newTree(files(t))
	for _, file := range goFiles(t) {
		if file.generated {
			continue
		}
		for _, group := range file.syntax.Comments {
			for _, comment := range group.List {
				for _, name := range sourceFile.FindAllString(comment.Text, -1) {
					if all.missing(name, file.dir) {
						t.Errorf("%s: there is no %s", file.positions.Position(comment.Pos()), name)
					}
				}
			}
		}
	}
}

func TestPathCheckReportsOnlyNonexistentRepositoryPaths(t *testing.T) {
	all := newTree([]string{"README.md", "docs/design.md", "shard/read.go", "shard/manager/split.go"})
	for _, word := range []string{"shard", "shard/manager/", "shard/manager/split.go", "manager/split.go", "read.go", "design.md",
		"/debug/vars", "shard/<name>.go", "bin/kvd", "go.etcd.io/etcd", "raft.json"} {
		require.False(t, all.missing(word, "docs"), word)
	}
	for _, word := range []string{"shard/write.go", "shard/latch", "write.go", "manager/read.go", "docs/none.md"} {
		require.True(t, all.missing(word, "docs"), word)
	}
}
