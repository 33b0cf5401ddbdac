package fsid

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIDIsEqualOnlyWithinOneFileSystem(t *testing.T) {
	dir := t.TempDir()
	require.Equal(t, Of(dir), Of(t.TempDir()))
	require.NotEqual(t, Of(dir), Of("/proc"))
	require.Zero(t, Of(dir+"/missing"))
}
