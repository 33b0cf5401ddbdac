package elsewhere

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// This test binary never calls Return. It therefore sees the working directory that the packages of
// an embedding program see while they are initialized.
func TestWorkingDirectoryIsUnchangedIfItHasNoDragonboatSettings(t *testing.T) {
	require.FileExists(t, "elsewhere.go")
}
