package main

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// asKvctl is the environment variable that makes the test binary run as kvctl.
const asKvctl = "KVCTL_TEST_IS_KVCTL"

func TestMain(m *testing.M) {
	if os.Getenv(asKvctl) != "" {
		_ = os.Unsetenv(asKvctl) // kvctl would treat it as a flag's variable
		main()
	}
	os.Exit(m.Run())
}

// kvctlProcess runs kvctl in a subprocess. etcdctl's commands need that, because they write to
// os.Stdout, exit on failure, and set gRPC's global logger.
func kvctlProcess(t *testing.T, stdin string, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	var out, errs bytes.Buffer
	cmd := kvctlCommand(t, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		require.NoError(t, err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// kvctlCommand returns a command that runs the test binary as kvctl.
func kvctlCommand(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	executable, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), executable, args...)
	cmd.Env = append(os.Environ(), asKvctl+"=1")
	return cmd
}

// kvctl runs a command line in this process and returns its output and exit code.
func kvctl(args ...string) (stdout, stderr string, code int) {
	return clitest.Run(newRoot(), args...)
}
