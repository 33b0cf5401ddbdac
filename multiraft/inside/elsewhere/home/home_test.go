//go:build linux

package home

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// again runs the test binary in dir as the given user, to exercise package initialization.
func again(t *testing.T, dir string, user *syscall.Credential) {
	t.Helper()
	program, err := os.Open("/proc/self/exe")
	require.NoError(t, err)
	defer program.Close()
	// The given user may lack access to dir and to the binary's directory, so the child process
	// inherits both the working directory and the open binary.
	t.Chdir(dir)
	cmd := exec.Command("/proc/self/fd/3", "-test.run=^TestChildProcessHasExpectedWorkingDirectory$")
	cmd.ExtraFiles, cmd.Env = []*os.File{program}, []string{"FOLDER=" + dir}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: user}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func TestChildProcessHasExpectedWorkingDirectory(t *testing.T) {
	want := os.Getenv("FOLDER")
	if want == "" {
		t.Skip("it is run by other tests")
	}
	if os.Getuid() != 0 {
		want = "/"
	}
	got, err := os.Readlink("/proc/self/cwd")
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestDragonboatSettingsFilesAreIgnored(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("TestChildProcessHasExpectedWorkingDirectory takes any other user for one who may not enter")
	}
	dir := t.TempDir()
	for _, name := range []string{"dragonboat-soft-settings.json", "dragonboat-hard-settings.json"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("none"), 0o600))
	}
	again(t, dir, nil)
}

func TestProcessStartsInInaccessibleWorkingDirectory(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("it takes root to run a program as another user")
	}
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o700))
	again(t, dir, &syscall.Credential{Uid: 65534, Gid: 65534})
}
