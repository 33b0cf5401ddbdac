package status

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func TestDeletingOldRaftLogFileLosesNoData(t *testing.T) {
	t.Parallel()
	p := start(t, cluster.Options{Members: 1})
	m := p.Members[0]
	// Write until the Raft log has a second file, which it starts when its memtable is full. The
	// values must not be larger, or the log would store them in separate files for large commands.
	cli, err := p.Client(m)
	require.NoError(t, err)
	defer cli.Close()
	var logs []string
	for i := 0; len(logs) < 2; i++ {
		require.Less(t, i, 1000, "the log has only the files %v", logs)
		_, err := cli.Put(testcluster.Context(t), fmt.Sprint(i), strings.Repeat("v", 100<<10))
		require.NoError(t, err)
		logs, err = filepath.Glob(m.DataDir + "/raft/log/*.log")
		require.NoError(t, err)
	}
	require.NoError(t, os.Remove(logs[0]))
	testcluster.Eventually(t, func(context.Context) error {
		if !strings.Contains(m.Log(), "removed an old Raft log file") {
			return errors.New("the member has not noticed: " + m.LogTail(1<<10))
		}
		return nil
	})
	p.do(t, "put", "k", "after")
	require.NoError(t, m.Kill())
	require.NoError(t, p.StartAll(testcluster.Context(t)))
	for key, want := range map[string]string{"0": "vvv", "k": "after"} {
		got, _ := p.run(t, p.Members, "get", key)
		require.Contains(t, got, want)
	}
}
