package testcluster

import (
	"os"
	"path/filepath"
	"testing"
)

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
	if tool = "etcdutl"; release == "3.4" {
		tool = "etcdctl"
	}
	return filepath.Join(dir, release, "etcd"), filepath.Join(dir, release, tool)
}
