package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// startRefused starts a member that must refuse to run and exit with an error. It checks that the
// member logged all the given texts during this attempt.
func startRefused(t *testing.T, m *cluster.Member, texts ...string) {
	t.Helper()
	before := len(m.Log())
	must(t, "start", m.Start())
	select {
	case <-m.Process().Exited():
	case <-testcluster.Context(t).Done():
		t.Fatalf("the member runs; end of its log:\n%s", m.LogTail(4<<10))
	}
	assert.Error(t, m.Process().Err(), "the member must not exit with code 0")
	wantTexts(t, m.Log()[before:], texts...)
}

func wantTexts(t *testing.T, log string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(log, text) {
			t.Errorf("the log does not say %q:\n%s", text, log[max(0, len(log)-4<<10):])
		}
	}
}

// TestMemberWithMissingRaftLogRefusesToStart removes part or all of a member's Raft log. The member
// must not start, must log what is missing and what to do, and must change nothing: with the log
// restored, it has all keys.
func TestMemberWithMissingRaftLogRefusesToStart(t *testing.T) {
	onlyKvd(t)
	c := testcluster.New(t, cluster.Options{Members: 1})
	m := c.Members[0]
	wal, older := filepath.Join(m.Dir, "wal"), filepath.Join(m.Dir, "older")
	withWAL := "--wal-dir=" + wal
	m.SetArgs(withWAL)
	must(t, "start", c.StartAll(testcluster.Context(t)))
	cli := testcluster.Client(t, c)
	put := func(from, to int) {
		for i := from; i < to; i++ {
			_, err := cli.Put(testcluster.Context(t), fmt.Sprintf("k%02d", i), "v")
			require.NoError(t, err)
		}
	}
	put(0, 10)
	must(t, "kill", m.Kill())
	must(t, "copy", os.CopyFS(older, os.DirFS(wal)))
	must(t, "start", c.StartAll(testcluster.Context(t)))
	put(10, 20)
	must(t, "kill", m.Kill())

	raft := filepath.Join(m.DataDir, "raft")
	for _, x := range []struct {
		name, path, instead string
		args                []string
		want                string
	}{
		{name: "not mounted", path: wal, want: "there is no " + filepath.Join(wal, "log")},
		{name: "an older one", path: wal, instead: older, want: "raft log"},
		{name: "no raft directory", path: raft, want: "raft.json"},
		{name: "no log", path: filepath.Join(raft, "log"), want: "there is no " + filepath.Join(raft, "log")},
		{name: "no stamp", path: filepath.Join(raft, "raft.json"), want: "raft.json"},
		{name: "half of it", path: filepath.Join(raft, "host"), want: "there is no " + filepath.Join(raft, "host")},
	} {
		t.Run(x.name, func(t *testing.T) {
			aside := filepath.Join(m.Dir, "aside")
			must(t, "move", os.Rename(x.path, aside))
			if x.instead != "" {
				must(t, "copy", os.CopyFS(x.path, os.DirFS(x.instead)))
			}
			startRefused(t, m, x.want, "kvctl snapshot restore", "--wal-dir "+wal)
			startRefused(t, m, x.want)
			must(t, "remove", os.RemoveAll(x.path))
			must(t, "move back", os.Rename(aside, x.path))
		})
	}
	m.SetArgs()
	startRefused(t, m, "set --wal-dir to that directory")

	// The member starts if the log was moved and --wal-dir names the new location.
	elsewhere := filepath.Join(m.Dir, "elsewhere")
	must(t, "move", os.Rename(wal, elsewhere))
	m.SetArgs("--wal-dir=" + elsewhere)
	must(t, "start", c.StartAll(testcluster.Context(t)))
	got, err := cli.Get(testcluster.Context(t), "k", clientv3.WithPrefix())
	must(t, "get", err)
	if len(got.Kvs) != 20 {
		t.Errorf("%d keys of 20", len(got.Kvs))
	}
}

// TestCorruptRaftLogIsReportedAndRecoverableByTruncation flips a bit in the middle of a single
// member's log. The member must report the position, and the earlier entries must be recoverable as
// docs/recovery.md describes.
func TestCorruptRaftLogIsReportedAndRecoverableByTruncation(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 1})
	m := c.Members[0]
	cli := testcluster.Client(t, c)
	for i := range 20 {
		_, err := cli.Put(testcluster.Context(t), fmt.Sprintf("k%02d", i), fmt.Sprintf("value %02d", i))
		require.NoError(t, err)
	}
	must(t, "kill", m.Kill())
	log := filepath.Join(m.DataDir, "raft", "log")
	files, err := filepath.Glob(filepath.Join(log, "*.log"))
	must(t, "list", err)
	path := files[len(files)-1]
	b, err := os.ReadFile(path)
	must(t, "read", err)
	b[bytes.Index(b, []byte("value 12"))] ^= 1
	must(t, "write", os.WriteFile(path, b, 0o600))
	startRefused(t, m, path+" is damaged at byte ", "kvctl snapshot restore")

	_, rest, _ := strings.Cut(m.Log(), path+" is damaged at byte ")
	var at int64
	_, err = fmt.Sscan(strings.SplitN(rest, ":", 2)[0], &at)
	must(t, "read the place", err)
	must(t, "cut", os.Truncate(path, at))
	must(t, "remove", os.Remove(filepath.Join(log, "synced")))
	must(t, "start", c.StartAll(testcluster.Context(t)))
	got, err := cli.Get(testcluster.Context(t), "k", clientv3.WithPrefix())
	must(t, "get", err)
	if len(got.Kvs) != 12 {
		t.Errorf("%d keys, want the 12 before the damage", len(got.Kvs))
	}
}
