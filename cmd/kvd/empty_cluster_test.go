package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
)

func parseFlags(t *testing.T, dataDir, flags string) *config.Config {
	t.Helper()
	invocation, err := config.Parse(append(strings.Fields(flags), "--data-dir", dataDir), nil)
	require.NoError(t, err)
	return invocation.Config
}

// withMember makes dir the data directory of a kvd member.
func withMember(t *testing.T, dir string) string {
	t.Helper()
	d, err := datadir.Open(dir)
	require.NoError(t, err)
	require.NoError(t, d.WriteIdentity(datadir.Identity{ClusterID: 1, MemberID: 1}))
	require.NoError(t, d.Close())
	return dir
}

func TestServiceDoesNotTakeThePortsOfAMemberUnderEtcdsName(t *testing.T) {
	const otherPorts = "--listen-client-urls=http://127.0.0.1:3379 --advertise-client-urls=http://127.0.0.1:3379 --listen-peer-urls=http://127.0.0.1:3380"
	empty, used := t.TempDir(), withMember(t, t.TempDir())
	for _, row := range []struct {
		file, dataDir, flags, existing string
		refused                        bool
	}{
		{packagedConfig, empty, "", etcdDropIn, true},
		{packagedConfig, used, "", etcdDropIn, true},
		{packagedConfig, empty, "", "/var/lib/etcd", true},
		{packagedConfig, empty, "", "/etc/kubernetes/pki/etcd/peer.crt", true},
		{packagedConfig, used, "", "/var/lib/etcd", false},
		{packagedConfig, empty, "", "", false},
		{packagedConfig, empty, otherPorts, etcdDropIn, false},
		{packagedConfig, used, "--adopt-etcd", etcdDropIn, false},
		{"", used, "", etcdDropIn, false},
	} {
		cfg := parseFlags(t, row.dataDir, row.flags)
		cfg.File = row.file
		err := checkService(cfg, func(path string) bool { return path == row.existing })
		if row.refused {
			require.ErrorContains(t, err, "move "+row.existing+" away", "%+v", row)
		} else {
			require.NoError(t, err, "%+v", row)
		}
	}
}

func TestMemberDoesNotStartEmptyNextToItsData(t *testing.T) {
	above, below, etcd := withMember(t, t.TempDir()), t.TempDir(), t.TempDir()
	withMember(t, filepath.Join(below, "default"))
	require.NoError(t, os.MkdirAll(filepath.Join(etcd, "default", "member", "snap"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(etcd, "default", "member", "snap", "db"), nil, 0o600))
	for _, dir := range []string{filepath.Join(above, "default"), below, etcd} {
		h := newHarness(t, "--data-dir", dir)
		require.Equal(t, exitFailed, run(&h.invocation))
		require.Contains(t, h.stderr.String(), "holds a member's data")
	}
	for _, dir := range []string{above, filepath.Join(below, "default"), filepath.Join(below, "sibling")} {
		require.NoError(t, checkNewDirectory(parseFlags(t, dir, "")))
	}
}

func TestAdoptingMemberDoesNotBootstrapAlone(t *testing.T) {
	require.ErrorContains(t, checkNewDirectory(parseFlags(t, t.TempDir(), "--adopt-etcd")), "has no data to adopt")
	require.NoError(t, checkNewDirectory(parseFlags(t, withMember(t, t.TempDir()), "--adopt-etcd")))
	for _, flags := range []string{
		"--join=http://127.0.0.1:3380", "--initial-cluster=default=http://localhost:2380,other=http://localhost:3380",
	} {
		require.NoError(t, checkNewDirectory(parseFlags(t, t.TempDir(), "--adopt-etcd "+flags)), flags)
	}
}
