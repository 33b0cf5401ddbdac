package backupcmd

import (
	"context"
	"crypto/sha256"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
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
	member := &clitest.Member{Response: etcdStatus, Content: string(database(t, 1, 1))}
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
	for revision := range uint64(4) {
		member.Content = string(database(t, revision+1, 1))
		out, errs, code := kvctl(endpoint, "snapshot", "save", "--keep=2", directory)
		require.Zero(t, code, errs)
		saved = append(saved, filepath.Base(savedPath(out)))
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
	newest, err := newestIn(t.Context(), directory)
	require.NoError(t, err)
	require.Equal(t, saved[3], filepath.Base(newest))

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

// flawedMember serves snapshots with the given version, and lists tenants that are unreachable.
type flawedMember struct {
	*clitest.Member
	kvdpb.UnimplementedTenantAdminServer
	version string
	tenants []*kvdpb.TenantStatus
}

func (m *flawedMember) Snapshot(_ *etcdserverpb.SnapshotRequest, stream etcdserverpb.Maintenance_SnapshotServer) error {
	sum := sha256.Sum256([]byte(m.Content))
	return errors.Join(stream.Send(&etcdserverpb.SnapshotResponse{Blob: []byte(m.Content)}),
		stream.Send(&etcdserverpb.SnapshotResponse{Blob: sum[:], Version: m.version}))
}

func (m *flawedMember) List(context.Context, *kvdpb.TenantListRequest) (*kvdpb.TenantListResponse, error) {
	return &kvdpb.TenantListResponse{Tenants: m.tenants}, nil
}

func TestIncompleteSnapshotIsKeptButFails(t *testing.T) {
	for want, m := range map[string]*flawedMember{
		"only a part of a transaction": {version: "3.7.0" + crossshard.PartialTxn.Label(8) + noQuorumSuffix},
		"cannot save tenant a":         {tenants: []*kvdpb.TenantStatus{{Tenant: &kvdpb.Tenant{Name: "a", State: kvdpb.Tenant_SERVING}}}},
	} {
		m.Member = &clitest.Member{Response: etcdStatus, Content: string(database(t, 9, 1))}
		endpoint := clitest.ServeAlso(t, nil, func(s *grpc.Server) {
			etcdserverpb.RegisterMaintenanceServer(s, m)
			kvdpb.RegisterTenantAdminServer(s, m)
		})
		directory := t.TempDir()
		older := fixture{origin: origin{cluster: 1}, revision: 5, hoursAgo: 1}.write(t, directory)
		save := []string{"--endpoints", endpoint, "snapshot", "save", "--keep=1", directory}
		out, errs, code := kvctl(save...)
		require.Equal(t, 1, code)
		require.Contains(t, errs, want)
		require.Contains(t, errs, "--allow-partial")
		require.FileExists(t, savedPath(out))
		require.FileExists(t, older.path)

		_, errs, code = kvctl(append(save, "--allow-partial")...)
		require.Zero(t, code, errs)
		require.NoFileExists(t, older.path)
	}
}

var etcdStatus = &etcdserverpb.StatusResponse{Header: &etcdserverpb.ResponseHeader{ClusterId: 1}}

// savedPath returns the first path in the output of `snapshot save`.
func savedPath(out string) string {
	path, _, _ := strings.Cut(strings.TrimPrefix(out, "Snapshot saved at "), "\n")
	return path
}
