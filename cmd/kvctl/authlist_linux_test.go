package main

import (
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// onTerminal runs a command line with a pseudoterminal as its output, and returns what it printed.
func onTerminal(t *testing.T, args ...string) string {
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	defer screen.Close()
	require.NoError(t, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_WRONLY|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	cmd := kvctlCommand(t, args...)
	cmd.Stdout = terminal
	require.NoError(t, cmd.Run())
	require.NoError(t, terminal.Close())
	printed, err := io.ReadAll(screen)
	require.ErrorIs(t, err, unix.EIO) // the other side is closed
	return string(printed)
}

func TestListsOfUsersAndRolesAreEscapedOnlyOnATerminal(t *testing.T) {
	t.Parallel()
	endpoint := serveOddText(t, false)
	for _, group := range []string{"user", "role"} {
		require.Equal(t, `odd\x1b[2J\nforged`+"\r\n", onTerminal(t, group, "list", "--endpoints", endpoint))
		piped, _, _ := kvctlProcess(t, "", group, "list", "--endpoints", endpoint)
		require.Equal(t, oddText+"\n", piped)
	}
}
