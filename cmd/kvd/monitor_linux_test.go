package main

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// The program re-executes itself once, with the same PID, arguments and environment.
func TestReexecRaisesTimerSlack(t *testing.T) {
	const inChild = "KVD_TEST_CALM_MONITOR"
	if os.Getenv(inChild) != "" {
		calmMonitor()
		fmt.Printf("pid %d, slack %v, %s\n", os.Getpid(), timerSlack(), os.Args[1:])
		return
	}
	if slack := timerSlack(); slack != defaultSlack {
		t.Skipf("the tests run with a timer slack of %v", slack)
	}
	child := exec.Command(os.Args[0], "-test.run=^TestReexecRaisesTimerSlack$")
	child.Env = append(os.Environ(), inChild+"=1")
	out, err := child.Output()
	require.NoError(t, err)
	require.Contains(t, string(out), fmt.Sprintf("pid %d, slack %v, [-test.run=^TestReexecRaisesTimerSlack$]\n", child.Process.Pid, calmSlack))
}
