package testcluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// LastRelease returns the commit of kvd's last release. The test's package must be directly within
// the directory tests.
func LastRelease(t testing.TB) string {
	t.Helper()
	commit, err := os.ReadFile("../upgrade/released.txt")
	require.NoError(t, err)
	return strings.TrimSpace(string(commit))
}

// Released returns the paths of the binaries of a released commit. It skips the test unless
// KVD_TEST_RELEASED names the directory in which the Makefile builds them.
func Released(t testing.TB, commit string) (kvd, kvctl string) {
	t.Helper()
	dir := os.Getenv("KVD_TEST_RELEASED")
	if dir == "" {
		t.Skip("needs the build of a release: run make test-upgrade")
	}
	kvd, kvctl = filepath.Join(dir, commit, "kvd"), filepath.Join(dir, commit, "kvctl")
	require.FileExists(t, kvd)
	require.FileExists(t, kvctl)
	return kvd, kvctl
}

// EtcdReleases lists the etcd releases that `make etcds` provides.
var EtcdReleases = []string{"3.4", "3.5", "3.6", "3.7"}

// EtcdRelease returns the paths of etcd and of the tool that restores its snapshots. It skips the
// test unless KVD_TEST_ETCDS names the directory that `make etcds` fills.
func EtcdRelease(t testing.TB, release string) (etcd, tool string) {
	t.Helper()
	dir := os.Getenv("KVD_TEST_ETCDS")
	if dir == "" {
		t.Skip("needs several etcd releases: run make test-etcds")
	}
	tool = "etcdutl"
	if release == "3.4" {
		tool = "etcdctl"
	}
	return filepath.Join(dir, release, "etcd"), filepath.Join(dir, release, tool)
}
