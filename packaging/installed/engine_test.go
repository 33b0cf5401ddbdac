package installed

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// engine runs podman in isolation. Its images and volumes are stored in the test's temporary
// directory. Its networks and published ports are in a network namespace that has only a loopback
// interface. It uses ulimits that an unprivileged host can grant.
type engine struct {
	t       *testing.T
	environ []string
	// network is the path of the engine's network namespace file.
	network string
}

func newEngine(t *testing.T) *engine {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
		return path
	}
	containers := write("containers.conf", fmt.Sprintf(`[containers]
default_ulimits = ["nofile=16384:16384", "nproc=1024:1024"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_config_dir = %q
`, filepath.Join(dir, "networks")))
	storage := write("storage.conf", fmt.Sprintf("[storage]\ndriver = \"vfs\"\ngraphroot = %q\nrunroot = %q\n",
		filepath.Join(dir, "storage"), filepath.Join(dir, "run")))
	e := &engine{t: t, network: ownNetwork(t), environ: append(os.Environ(), "CONTAINERS_CONF="+containers, "CONTAINERS_STORAGE_CONF="+storage)}
	t.Cleanup(func() {
		if t.Failed() {
			names, _ := e.run("podman", "ps", "--all", "--format", "{{.Names}}")
			for _, name := range strings.Fields(names) {
				log, _ := e.run("podman", "logs", "--tail", "20", name)
				t.Logf("%s:\n%s", name, log)
			}
		}
		_, _ = e.run("podman", "rm", "--all", "--force", "--time", "0", "--volumes")
	})
	return e
}

// ownNetwork creates a network namespace that exists until the test ends, and returns the path of
// its namespace file.
func ownNetwork(t *testing.T) string {
	holder := exec.Command("unshare", "--net", "sh", "-c", "ip link set lo up && echo up && exec cat")
	hold, err := holder.StdinPipe()
	require.NoError(t, err)
	said, err := holder.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, holder.Start())
	t.Cleanup(func() {
		_ = hold.Close()
		_ = holder.Wait()
	})
	up := make([]byte, len("up\n"))
	_, err = io.ReadFull(said, up)
	require.NoError(t, err, "the network does not come up")
	return fmt.Sprintf("/proc/%d/ns/net", holder.Process.Pid)
}

// run runs a command in the engine's network namespace with the engine's podman configuration, and
// returns the command's standard output.
func (e *engine) run(command ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	c := exec.CommandContext(ctx, "nsenter", append([]string{"--net=" + e.network, "--"}, command...)...)
	c.Env = e.environ
	output, err := c.Output()
	if failed, ok := err.(*exec.ExitError); ok {
		err = fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, failed.Stderr)
	}
	return string(output), err
}

// must is like run, but fails the test if the command fails.
func (e *engine) must(command ...string) string {
	e.t.Helper()
	output, err := e.run(command...)
	require.NoError(e.t, err)
	return output
}

// load loads a container image from the archive at path, and returns the image's name.
func (e *engine) load(path string) string {
	e.t.Helper()
	loaded := strings.Fields(e.must("podman", "load", "--quiet", "--input", path))
	require.NotEmpty(e.t, loaded)
	return loaded[len(loaded)-1]
}
