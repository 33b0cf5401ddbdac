//go:build unix

package main

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// A panic must not exit with the code of a usage error, after which supervisors do not restart.
func TestPanicDoesNotExitWithUsageCode(t *testing.T) {
	ends := map[string]func(){
		"panic": func() { panic("none can go on") },
		// A fatal runtime error, which recover cannot catch.
		"fatal error": func() { new(sync.Mutex).Unlock() },
	}
	if end := ends[os.Getenv("END_BY")]; end != nil {
		panicsAbort()
		done := make(chan struct{})
		go func() { end(); close(done) }() // A deferred close would let the test exit during the panic.
		<-done
		return
	}
	for by := range ends {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		for _, v := range os.Environ() {
			if !strings.HasPrefix(v, "GOTRACEBACK=") {
				cmd.Env = append(cmd.Env, v)
			}
		}
		cmd.Env, cmd.Dir = append(cmd.Env, "END_BY="+by), t.TempDir()
		out, err := cmd.CombinedOutput()
		var exit *exec.ExitError
		require.ErrorAs(t, err, &exit)
		require.Contains(t, string(out), by+": ")
		status := exit.Sys().(syscall.WaitStatus)
		require.Equal(t, syscall.SIGABRT, status.Signal(), "%s", out)
		require.False(t, status.CoreDump())
	}
}
