package firstday

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// install copies kvd and kvctl into a temporary directory, as a package installation would, and
// returns the directory.
func install(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	copyProgram(t, testcluster.Kvd.Path(t), filepath.Join(dir, "kvd"))
	copyProgram(t, testcluster.Kvctl.Path(t), filepath.Join(dir, "kvctl"))
	return dir
}

func copyProgram(t *testing.T, from, to string) {
	t.Helper()
	in, err := os.Open(from)
	require.NoError(t, err)
	defer in.Close()
	// A process that a parallel test forks during the copy would hold the file open for writing
	// until its exec. Running the copy would then fail with "text file busy".
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o700)
	require.NoError(t, err)
	_, err = io.Copy(out, in)
	require.NoError(t, err)
	require.NoError(t, out.Close())
}

// shell runs commands as a terminal session would, with a working directory and exported variables.
type shell struct {
	dir, exports string
	// enter is a command prefix, such as nsenter, that runs the shell on a simulated host. If it is
	// empty, the shell runs on the real machine.
	enter []string
}

// bash returns the command line that runs bash with args, on the simulated host if the shell has
// one.
func (s *shell) bash(args ...string) []string { return slices.Concat(s.enter, []string{"bash"}, args) }

// newShell returns a shell in a temporary directory. Its PATH includes the directory programs, and
// it exports the given variables.
func newShell(t *testing.T, programs string, exports ...string) *shell {
	s := &shell{dir: t.TempDir(), exports: "export PATH='" + programs + "':$PATH\n"}
	s.exports += "export XDG_CONFIG_HOME='" + t.TempDir() + "'\n" // for kvctl's contexts
	for _, e := range exports {
		s.exports += "export " + e + "\n"
	}
	return s
}

// try runs commands and returns their standard output. The error includes all other output.
func (s *shell) try(t *testing.T, commands string) (string, error) {
	line := s.bash("-eu", "-o", "pipefail", "-c", s.exports+commands)
	cmd := exec.CommandContext(testcluster.Context(t), line[0], line[1:]...)
	cmd.Dir = s.dir
	for _, entry := range os.Environ() {
		if !strings.HasPrefix(entry, "ETCD") && !strings.HasPrefix(entry, "KVD") {
			cmd.Env = append(cmd.Env, entry)
		}
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", &commandError{commands, string(out) + stderr.String(), err}
	}
	return string(out), nil
}

// commandError is the error of failed commands, with their output.
type commandError struct {
	commands, output string
	err              error
}

func (f *commandError) Error() string { return f.commands + "\n" + f.output + f.err.Error() }

// run runs commands that must succeed, and returns their standard output.
func (s *shell) run(t *testing.T, commands string) string {
	t.Helper()
	out, err := s.try(t, commands)
	require.NoError(t, err)
	return out
}
