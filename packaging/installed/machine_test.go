package installed

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// stepTimeout is the timeout for a single test step. It is generous enough for a busy machine.
const stepTimeout = time.Minute

// made returns the path of a release artifact that `make test-packages` has built, from the given
// environment variable. It skips the test if the variable is not set.
func made(t *testing.T, variable string) string {
	path := os.Getenv(variable)
	if path == "" {
		t.Skip("make test-packages builds what this tests")
	}
	return path
}

// machine is a clean Debian system in a systemd-nspawn container, with systemd as PID 1 and only a
// loopback network interface.
type machine struct {
	t    *testing.T
	root string
	// leader is the host PID of the container's systemd process.
	leader string
}

// boot starts a container whose root file system is unpacked from the tar archive, and powers it
// off when the test ends. options are passed to systemd-nspawn.
func boot(t *testing.T, archive string, options ...string) *machine {
	m := &machine{t: t, root: t.TempDir()}
	unpacked, err := exec.Command("tar", "--extract", "--file", archive, "--directory", m.root, "--exclude", "./dev/*").CombinedOutput()
	require.NoError(t, err, "%s", unpacked)

	var console bytes.Buffer
	nspawn := exec.Command("systemd-nspawn", append([]string{"--quiet", "--boot", "--directory", m.root, "--machine", fmt.Sprintf("kvd-test-%d", os.Getpid()),
		"--private-network", "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off", "--timezone=off", "--console=pipe"}, options...)...)
	nspawn.Stdout, nspawn.Stderr = &console, &console
	require.NoError(t, nspawn.Start())
	ended := make(chan error, 1)
	go func() { ended <- nspawn.Wait() }()
	t.Cleanup(func() {
		if m.leader != "" {
			_, _ = m.run("systemctl", "poweroff")
		}
		select {
		case <-ended:
		case <-time.After(stepTimeout):
			_ = nspawn.Process.Kill()
			<-ended
		}
		if t.Failed() {
			t.Logf("the machine's console:\n%s", console.String())
		}
	})

	children := fmt.Sprintf("/proc/%d/task/%d/children", nspawn.Process.Pid, nspawn.Process.Pid)
	require.Eventually(t, func() bool {
		pids, err := os.ReadFile(children)
		if err != nil || len(strings.Fields(string(pids))) != 1 {
			return false
		}
		m.leader = strings.TrimSpace(string(pids))
		state, _ := m.run("systemctl", "is-system-running")
		return state == "running\n" || state == "degraded\n" // some services cannot run in a container
	}, stepTimeout, 100*time.Millisecond, "the machine does not boot")
	return m
}

// in returns a copy of m that reports failures to the subtest t.
func (m *machine) in(t *testing.T) *machine {
	part := *m
	part.t = t
	return &part
}

// run runs a command in the container, and returns its combined standard output and standard error.
func (m *machine) run(command ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	output, err := m.command(ctx, command...).CombinedOutput()
	return string(output), err
}

// command returns an exec.Cmd that runs the command inside the container.
func (m *machine) command(ctx context.Context, command ...string) *exec.Cmd {
	enter := exec.CommandContext(ctx, "nsenter", append([]string{"--target", m.leader,
		"--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--"}, command...)...)
	enter.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8"}
	return enter
}

// must is like run, but fails the test if the command fails.
func (m *machine) must(command ...string) string {
	m.t.Helper()
	output, err := m.run(command...)
	if err != nil {
		journal, _ := m.run("journalctl", "--no-pager", "--lines=30", "--unit=kvd", "--unit=etcd")
		require.NoError(m.t, err, "%s\n%s\n%s", strings.Join(command, " "), output, journal)
	}
	return output
}

// install copies a Debian package from the host into the container, and installs it.
func (m *machine) install(path string) string {
	m.t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(m.t, err)
	name := filepath.Base(path)
	require.NoError(m.t, os.WriteFile(filepath.Join(m.root, name), content, 0o644))
	return m.must("dpkg", "--install", "/"+name)
}

// property returns the value of a systemd property of the kvd service.
func (m *machine) property(name string) string {
	m.t.Helper()
	return strings.TrimSpace(m.must("systemctl", "show", "--property", name, "--value", "kvd"))
}
