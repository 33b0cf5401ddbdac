package testcluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// These are the programs that tests run. An environment variable can supply the path of each
// binary. The Makefile sets these variables for kvd and kvctl.
var (
	Kvd     = program("KVD_TEST_BIN", "kvd", ".", "./cmd/kvd")
	Kvctl   = program("KVD_TEST_KVCTL", "kvctl", ".", "./cmd/kvctl")
	Etcdctl = program("KVD_TEST_ETCDCTL", "etcdctl", ".", "go.etcd.io/etcd/etcdctl/v3")
	Etcd    = program("KVD_TEST_ETCD", "etcd", "tests/backup", "go.etcd.io/etcd/server/v3")
	Etcdutl = program("KVD_TEST_ETCDUTL", "etcdutl", "tests/backup", "go.etcd.io/etcd/etcdutl/v3")
)

// Program returns the path of a binary, which it builds on first use.
type Program func() (string, error)

// program returns a Program that uses the path in the given environment variable. If the variable
// is unset, the Program builds pkg in the given module of this repository, and keeps the binary in
// .tools for the next run.
func program(variable, name, module, pkg string) Program {
	return sync.OnceValues(func() (string, error) {
		if path := os.Getenv(variable); path != "" {
			return filepath.Abs(path)
		}
		out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/kvd-io/kvd").Output()
		if err != nil {
			return "", fmt.Errorf("finding the repository: %w", err)
		}
		root := strings.TrimSpace(string(out))
		// Each test binary has its own directory, because go test runs packages in parallel.
		path := filepath.Join(root, ".tools", "tested", filepath.Base(os.Args[0]), name)
		build := exec.Command("go", "-C", filepath.Join(root, module), "build", "-buildvcs=false", "-o", path, pkg)
		if out, err := build.CombinedOutput(); err != nil {
			return "", fmt.Errorf("building %s: %w\n%s", name, err, out)
		}
		return path, nil
	})
}

// Path returns the path of the binary.
func (p Program) Path(t testing.TB) string {
	t.Helper()
	path, err := p()
	require.NoError(t, err)
	return path
}
