package embed

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMovingDataDirectoryStopsMemberButNotProcess(t *testing.T) {
	c := Config{DataDir: filepath.Join(t.TempDir(), "data")}
	m := started(t, c)
	awaitReady(t, m)
	_, err := connect(t, m).Put(within(t), "key", "value")
	require.NoError(t, err)
	require.NoError(t, os.Rename(c.DataDir, c.DataDir+".moved"))
	select {
	case <-m.Done():
	case <-within(t).Done():
		t.Fatal("the member keeps running")
	}
	require.ErrorContains(t, m.Err(), "deleted or moved while the member was running")
}
