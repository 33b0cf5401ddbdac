package e2e

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// binaries are the programs under test.
var binaries struct {
	server, kvctl, etcdctl string
	kvd                    bool // the server is kvd, not etcd
}

func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		fmt.Println("cluster tests do not run with -short")
		return
	}
	if err := findBinaries(); err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		os.Exit(1)
	}
	m.Run()
}

func findBinaries() (err error) {
	if binaries.server, err = testcluster.Kvd(); err != nil {
		return err
	}
	out, err := exec.Command(binaries.server, "--version").CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s --version: %w\n%s", binaries.server, err, out)
	}
	binaries.kvd = strings.Contains(string(out), "kvd")
	if binaries.kvd {
		if binaries.kvctl, err = testcluster.Kvctl(); err != nil {
			return err
		}
	}
	binaries.etcdctl, err = testcluster.Etcdctl()
	return err
}

// onlyKvd skips a test when the server is etcd.
func onlyKvd(t *testing.T) {
	t.Helper()
	if !binaries.kvd {
		t.Skip("about kvd only")
	}
}

// noFsync returns flags for members that do not wait for the disk. Use it in tests that kill no
// member, so that a stalled disk cannot make a request time out.
func noFsync(more ...string) []string { return append([]string{"--unsafe-no-fsync"}, more...) }

// run runs a program and returns its output.
func run(t *testing.T, path string, args ...string) (string, error) {
	t.Helper()
	return runInput(t, "", path, args...)
}

func runInput(t *testing.T, input, path string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(testcluster.Context(t), path, args...)
	if input != "" {
		cmd.Stdin = strings.NewReader(input)
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}
