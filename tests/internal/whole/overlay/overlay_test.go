package overlay

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnsupportedGoReleaseIsRejected(t *testing.T) {
	require.ErrorContains(t, New().Simulate(t.TempDir(), "go1.99.1"), "does not fit go1.99.1: its edits of the Go runtime are written for "+Release)

	goroot := t.TempDir()
	changed := filepath.Join(goroot, "src", libraryEdits[0].file)
	require.NoError(t, os.MkdirAll(filepath.Dir(changed), 0o755))
	require.NoError(t, os.WriteFile(changed, []byte("package runtime\n"), 0o644))
	require.ErrorContains(t, New().Simulate(goroot, Release+".99"), changed+" contains this text 0 times instead of 1")
}

func TestPatchAppliesCompletelyOrNotAtAll(t *testing.T) {
	root := t.TempDir()
	path := filepath.Join(root, "f")
	require.NoError(t, os.WriteFile(path, []byte("top\none\n\ntwo\nsame\nsame again\n"), 0o644))
	const patch = "A description.\n\n--- a/f\n+++ b/f\n@@ -70,3 +70,3 @@\n one\n\n-two\n+2\n"

	o := New()
	_, err := o.Patch(root, patch+"@@\n-gone\n+new\n")
	require.ErrorContains(t, err, "gone")
	require.Empty(t, o.files)

	files, err := o.Patch(root, patch+"@@\n same\n+added\n")
	require.NoError(t, err)
	require.Equal(t, []string{path}, files)
	require.Equal(t, "top\none\n\n2\nsame\nadded\nsame again\n", o.files[path])
}

func TestConstantOverrideRewritesUsesButNotDeclarations(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "p.go")
	const kept = "package p\nconst size = 8\nconst twice = 2 * size\nvar a [size]int\nfunc (s S) size() int { return s.size() + "
	require.NoError(t, os.WriteFile(path, []byte(kept+"size + q.Max }\n"), 0o644))

	o := New()
	require.NoError(t, o.Override(dir, []Constant{{"size", "int", "SIZE"}, {"q.Max", "int", "MAX"}}))
	require.Equal(t, kept+"simConstant(0, int(size)) + simConstant(1, int(q.Max)) }\n", o.files[path])
	require.ErrorContains(t, New().Override(dir, []Constant{{"twice", "int", "TWICE"}}), "does not use a constant twice")
}
