package embed_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	// A dependency requires a version of this module from 2023, which still contains the packages
	// that have since moved to other modules. A workspace would select that version, and report
	// ambiguous imports. This import keeps "go mod tidy" from dropping kvd's newer requirement.
	_ "google.golang.org/genproto/protobuf/field_mask"
)

func TestImportsResolveInWorkspace(t *testing.T) {
	source, err := filepath.Abs("..")
	require.NoError(t, err)
	dir := t.TempDir()
	program := "package main\n\nimport _ \"github.com/kvd-io/kvd/embed\"\n\nfunc main() {}\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(program), 0o600))
	for _, args := range [][]string{{"mod", "init", "example.com/shop"}, {"work", "init", ".", source}, {"list", "-buildvcs=false", "-deps", "."}} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK=", "GOFLAGS=")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "go %v:\n%s", args, out)
	}
}
