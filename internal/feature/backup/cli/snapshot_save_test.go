package cli

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/internal/cli/clitest"
)

func TestSnapshotSavePrefersReachableFollower(t *testing.T) {
	leader := (&clitest.Member{Response: clitest.MemberStatus(1, 1, 100), Content: "leader"}).Serve(t)
	follower := (&clitest.Member{Response: clitest.MemberStatus(2, 1, 99), Content: "follower"}).Serve(t)
	file := filepath.Join(t.TempDir(), "store.db")
	out, errs, code := kvctl("--endpoints", clitest.UnreachableEndpoint+","+leader+","+follower, "snapshot", "save", file)
	require.Zero(t, code, errs)
	require.Equal(t, "Snapshot saved at "+file+"\nServer version 3.7.0\n", out)
	require.Equal(t, "Taking the snapshot from "+follower+" (selected from 3 endpoints)\n", errs)
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	require.True(t, strings.HasPrefix(string(content), "follower"))

	_, errs, code = kvctl("--endpoints", leader, "snapshot", "save", file)
	require.Zero(t, code)
	require.Empty(t, errs)
}

func TestChooseEndpointPrefersHealthyFollower(t *testing.T) {
	answer := func(endpoint string, status *etcdserverpb.StatusResponse) candidate {
		return candidate{endpoint: endpoint, status: (*clientv3.StatusResponse)(status)}
	}
	learner, troubled := clitest.MemberStatus(3, 1, 100_000), clitest.MemberStatus(4, 1, 100_000)
	learner.IsLearner, troubled.Errors = true, []string{"etcdserver: no leader"}
	down := candidate{endpoint: "down", err: context.DeadlineExceeded}
	all := []candidate{down, answer("troubled", troubled), answer("learner", learner), answer("behind", clitest.MemberStatus(5, 1, 10)),
		answer("leader", clitest.MemberStatus(1, 1, 100_000)), answer("follower", clitest.MemberStatus(2, 1, 99_000))}
	for i := len(all); i > 1; i-- {
		best, err := choose(all[:i])
		require.NoError(t, err)
		require.Equal(t, all[i-1].endpoint, best)
	}
	_, err := choose(all[:1])
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestSnapshotRotationDeletesOnlyOldFilesThatKvctlSaved(t *testing.T) {
	directory := filepath.Join(t.TempDir(), "made", "backups")
	member := &clitest.Member{}
	endpoint := "--endpoints=" + member.Serve(t)
	out, errs, code := kvctl(endpoint, "snapshot", "save", directory+"/")
	require.Zero(t, code, errs)
	require.Contains(t, out, directory)
	made, err := filepath.Glob(filepath.Join(directory, "*"))
	require.NoError(t, err)
	require.Len(t, made, 1)
	require.NoError(t, os.RemoveAll(filepath.Dir(directory)))
	_, errs, code = kvctl(endpoint, "snapshot", "save", "--keep=2", directory)
	require.Zero(t, code, errs)
	made, err = filepath.Glob(filepath.Join(directory, "*"))
	require.NoError(t, err)
	require.Len(t, made, 1)
	require.NoError(t, os.Remove(made[0]))
	foreign := []string{"notes.txt", "store.db", "snapshot-20200101T000000.000Z-0123456789ab.db", "snapshot-20200101T000000.000Z-0123456789ab.db.bak"}
	for _, name := range foreign {
		require.NoError(t, os.WriteFile(filepath.Join(directory, name), []byte(strings.Repeat("x", 99)), 0o600))
	}
	var saved []string
	for _, content := range []string{"one", "two", "three", "four"} {
		member.Content = content
		out, errs, code := kvctl(endpoint, "snapshot", "save", "--keep=2", directory)
		require.Zero(t, code, errs)
		path, _, _ := strings.Cut(strings.TrimPrefix(out, "Snapshot saved at "), "\n")
		require.True(t, isSavedSnapshot(path), path)
		saved = append(saved, filepath.Base(path))
		if len(saved) > 2 {
			require.Equal(t, "Removed the older snapshot "+filepath.Join(directory, saved[len(saved)-3])+"\n", errs)
		}
	}
	names := func() (names []string) {
		entries, err := os.ReadDir(directory)
		require.NoError(t, err)
		for _, entry := range entries {
			names = append(names, entry.Name())
		}
		return names
	}
	require.ElementsMatch(t, append(foreign, saved[2:]...), names())
	newest, err := newestIn(directory, io.Discard)
	require.NoError(t, err)
	require.Equal(t, saved[3], filepath.Base(newest))
	_, err = newestIn(t.TempDir(), io.Discard)
	require.ErrorContains(t, err, "no saved snapshot found in")

	member.Damaged = true
	_, errs, code = kvctl(endpoint, "snapshot", "save", "--keep=1", directory)
	require.NotZero(t, code)
	require.Contains(t, errs, "checksum does not match")
	require.ElementsMatch(t, append(foreign, saved[2:]...), names(), "a save that fails removes nothing, and leaves nothing")

	for args, want := range map[string]string{
		"--keep=2 " + filepath.Join(directory, "store.db"): "--keep requires a directory",
		"--keep=0 " + directory:                            "must be at least 1",
	} {
		_, errs, code := kvctl(append([]string{endpoint, "snapshot", "save"}, strings.Fields(args)...)...)
		require.Equal(t, cobrautl.ExitBadArgs, code)
		require.Contains(t, errs, want)
	}
}

func TestTenantsAndTheHostClusterCanShareADirectoryOfSnapshots(t *testing.T) {
	directory, now := t.TempDir(), time.Now()
	save := func(tenant string) string {
		now = now.Add(time.Second)
		sum := sha256.Sum256([]byte(tenant))
		path := saveTarget{path: directory, directory: true, tenant: tenant}.name(now, sum[:])
		require.NoError(t, os.WriteFile(path, sum[:], 0o600))
		require.NoError(t, removeOlder(path, 1, io.Discard))
		return path
	}
	requireNewest := func(want, warning string) {
		var warnings strings.Builder
		got, err := newestIn(directory, &warnings)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.Regexp(t, warning, warnings.String())
	}
	requireNewest(save("a"), "^$")
	host := save("")
	requireNewest(host, "^$")
	b, a := save("a-b"), save("a")
	requireNewest(a, `is of the tenant "a"`)
	kept, err := savedIn(directory)
	require.NoError(t, err)
	require.Equal(t, []string{a, b, host}, kept)
}

// Rotation never removes the snapshot that was just saved, even if the clock was set back.
func TestSnapshotRotationKeepsNewFileAfterClockIsSetBack(t *testing.T) {
	directory := t.TempDir()
	save := func(content string, at time.Time) string {
		sum := sha256.Sum256([]byte(content))
		path := saveTarget{path: directory, directory: true}.name(at, sum[:])
		require.NoError(t, os.WriteFile(path, append([]byte(content), sum[:]...), 0o600))
		return path
	}
	now := time.Now()
	later, newest := save("later", now.Add(time.Hour)), save("newest", now)
	var report bytes.Buffer
	require.NoError(t, removeOlder(newest, 1, &report))
	require.NoFileExists(t, later)
	require.FileExists(t, newest)
}
