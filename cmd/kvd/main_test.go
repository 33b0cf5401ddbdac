package main

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
)

// fakeMember is a member whose failure and shutdown the test controls.
type fakeMember struct {
	stopped   chan error
	mayClose  chan struct{}
	closeOnce sync.Once
	closed    chan struct{}
	// onClose, if set, is called at the start of Close.
	onClose func()
	// missing holds the errors that CaughtUp returns before it succeeds.
	missing chan error
}

func newFakeMember() *fakeMember {
	return &fakeMember{stopped: make(chan error, 1), mayClose: make(chan struct{}), closed: make(chan struct{})}
}

func (m *fakeMember) CaughtUp() error {
	select {
	case err := <-m.missing:
		return err
	default:
		return nil
	}
}

func (m *fakeMember) Retire(context.Context) {}

func (m *fakeMember) Close() {
	if m.onClose != nil {
		m.onClose()
	}
	<-m.mayClose
	m.closeOnce.Do(func() { close(m.closed) })
}

func (m *fakeMember) Stopped() <-chan error { return m.stopped }

// harness runs the process with a log file and a fake member.
type harness struct {
	invocation
	signals        chan os.Signal
	stdout, stderr strings.Builder
	log            string
}

func newHarness(t *testing.T, args ...string) *harness {
	h := &harness{signals: make(chan os.Signal, 4), log: filepath.Join(t.TempDir(), "log")}
	h.invocation = invocation{
		args: append([]string{"--data-dir", t.TempDir(), "--log-outputs", h.log}, args...), environ: []string{"GOGC=100", "GOMEMLIMIT=off"},
		stdout: &h.stdout, stderr: &h.stderr, signals: h.signals, stopTimeout: time.Minute,
		start: func(context.Context, *config.Config) (member, error) { return nil, errors.New("not this time") },
	}
	return h
}

// run runs the process and returns its exit code and log.
func (h *harness) run(t *testing.T) (int, string) {
	code := run(&h.invocation)
	written, err := os.ReadFile(h.log)
	if !os.IsNotExist(err) {
		require.NoError(t, err)
	}
	return code, string(written)
}

func TestInvalidFlagsPrintErrorAndExitNonZero(t *testing.T) {
	h := newHarness(t, "--no-such-flag")
	code, _ := h.run(t)
	require.Equal(t, exitUsage, code)
	require.True(t, strings.HasPrefix(h.stderr.String(), "kvd: flag provided but not defined: -no-such-flag\n\nUsage:\n"))

	h = newHarness(t, "--election-timeout=100", "--listen-peer-urls=http://example.com:1")
	code, _ = h.run(t)
	require.Equal(t, exitFailed, code)
	require.Equal(t, `kvd: failed to verify flags: --listen-peer-urls: expected IP in URL for binding (http://example.com:1)
kvd: failed to verify flags: --election-timeout[100ms] should be at least as 5 times as --heartbeat-interval[100ms]
`, h.stderr.String())
	require.Empty(t, h.stdout.String())

	h = newHarness(t)
	h.log = filepath.Join(t.TempDir(), "no", "log")
	h.args = []string{"--log-outputs", h.log}
	code, _ = h.run(t)
	require.Equal(t, exitFailed, code)
	require.Contains(t, h.stderr.String(), "opening the log")
}

func TestHelpAndVersionFlagsPrintAndExitZero(t *testing.T) {
	h := newHarness(t, "--help")
	code, _ := h.run(t)
	require.Equal(t, exitStopped, code)
	require.Contains(t, h.stdout.String(), "\n  --join ")
	require.NotContains(t, h.stdout.String(), "No effect")

	h = newHarness(t, "--help-all")
	code, _ = h.run(t)
	require.Equal(t, exitStopped, code)
	require.Contains(t, h.stdout.String(), "\n  --max-wals ")

	h = newHarness(t, "--version")
	code, _ = h.run(t)
	require.Equal(t, exitStopped, code)
	require.True(t, strings.HasPrefix(h.stdout.String(), "etcd Version: 3.7."), h.stdout.String())
	require.Regexp(t, `\nGo OS/Arch: .+\nCompatibility Level: [1-9]\d*\n$`, h.stdout.String())
}

func TestFailedStartLogsErrorAndExitsWithFailure(t *testing.T) {
	h := newHarness(t, "--max-wals=1")
	h.start = func(context.Context, *config.Config) (member, error) {
		return nil, errors.New("not this time\nkvd: ok\x1b")
	}
	code, _ := h.run(t)
	require.Equal(t, exitFailed, code)
	require.Equal(t, "kvd: failed to start: not this time; kvd: ok \n", h.stderr.String(), "one line, which is all kvd's")

	code, log := newHarness(t, "--max-wals=1").run(t)
	require.Equal(t, exitFailed, code)
	require.NotContains(t, log, "stacktrace")
	require.Contains(t, log, `"level":"error"`)
	require.Contains(t, log, `"error":"not this time"`)
	require.Contains(t, log, `"setting":"max-wals","reason":"all shards share one raft log`)

	h = newHarness(t, "--cert-file=/nonexistent", "--key-file=/nonexistent", "--listen-metrics-urls=https://127.0.0.1:0")
	code, log = h.run(t)
	require.Equal(t, exitFailed, code)
	require.Contains(t, log, "certificates of the client port")
}

func TestSignalStopsGracefully(t *testing.T) {
	h := newHarness(t)
	m := newFakeMember()
	close(m.mayClose)
	h.start = func(_ context.Context, cfg *config.Config) (member, error) {
		require.NotNil(t, cfg.Logger)
		h.signals <- syscall.SIGTERM
		return m, nil
	}
	// The signal may arrive during or after startup. Either way, the member is closed and the exit
	// code is 0.
	code, log := h.run(t)
	require.Equal(t, exitStopped, code)
	<-m.closed
	require.Contains(t, log, `"signal":"terminated"`)
	require.Contains(t, log, `"msg":"stopped"`)
}

func TestSecondSignalForcesExit(t *testing.T) {
	h := newHarness(t)
	m := newFakeMember()                               // never closes
	m.onClose = func() { h.signals <- syscall.SIGINT } // an earlier signal would only cancel Retire
	h.start = func(context.Context, *config.Config) (member, error) {
		h.signals <- syscall.SIGTERM
		return m, nil
	}
	code, log := h.run(t)
	require.Equal(t, 128+int(syscall.SIGINT), code)
	require.Contains(t, log, "received another signal")
}

// If a member is already shutting down, for example because it was removed, the first signal must
// not force an immediate exit.
func TestFirstSignalDuringShutdownDoesNotForceExit(t *testing.T) {
	h := newHarness(t)
	h.signals <- syscall.SIGTERM
	require.Equal(t, exitStopped, endWith(&h.invocation, zap.NewNop(), false, func() {
		for len(h.signals) > 0 {
			runtime.Gosched()
		}
	}))
	h.signals <- syscall.SIGTERM
	h.signals <- syscall.SIGTERM
	require.Equal(t, 128+int(syscall.SIGTERM), endWith(&h.invocation, zap.NewNop(), false, func() { select {} }))
}

func TestProcessExitsIfShutdownTimesOut(t *testing.T) {
	h := newHarness(t)
	h.stopTimeout = time.Millisecond
	h.start = func(context.Context, *config.Config) (member, error) { return newFakeMember(), nil }
	h.signals <- syscall.SIGTERM
	code, log := h.run(t)
	require.Equal(t, exitFailed, code)
	require.Contains(t, log, "shutdown timed out")
}

func TestSignalDuringStartupAbortsStartup(t *testing.T) {
	h := newHarness(t)
	h.start = func(ctx context.Context, _ *config.Config) (member, error) {
		h.signals <- syscall.SIGTERM
		<-ctx.Done()
		return nil, ctx.Err()
	}
	code, log := h.run(t)
	require.Equal(t, exitStopped, code)
	require.Contains(t, log, "aborting startup")
}

func TestMemberFailureSetsFailureExitCode(t *testing.T) {
	h := newHarness(t)
	m := newFakeMember()
	close(m.mayClose)
	m.stopped <- errors.New("disk is gone")
	h.start = func(context.Context, *config.Config) (member, error) { return m, nil }
	code, log := h.run(t)
	require.Equal(t, exitFailed, code)
	<-m.closed
	require.Contains(t, log, `"error":"disk is gone"`)
}

func TestSystemdIsNotifiedWhenMemberIsReadyAndStopping(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	listener, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	require.NoError(t, err)
	defer listener.Close()
	h := newHarness(t)
	t.Setenv("NOTIFY_SOCKET", socket)
	m := newFakeMember()
	close(m.mayClose)
	m.stopped <- errors.New("over")
	h.start = func(context.Context, *config.Config) (member, error) { return m, nil }
	h.run(t)
	buffer := make([]byte, 100)
	for _, want := range []string{"READY=1", "STOPPING=1"} {
		n, err := listener.Read(buffer)
		require.NoError(t, err)
		require.Equal(t, want, string(buffer[:n]))
	}
	t.Setenv("NOTIFY_SOCKET", socket+".none")
	notifySystemd(zap.NewNop(), "READY=1") // a missing socket is harmless
}

func TestSystemdHearsReadyOnlyAfterMemberHasCaughtUp(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	listener, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	require.NoError(t, err)
	defer listener.Close()
	m := newFakeMember()
	m.missing = make(chan error, 1)
	m.missing <- errors.New("shard 7 is behind\nREADY=1")
	t.Setenv("NOTIFY_SOCKET", socket)
	defer announceReady(zap.NewNop(), m)()
	buffer := make([]byte, 200)
	for _, want := range []string{"STATUS=catching up: shard 7 is behind; READY=1\nEXTEND_TIMEOUT_USEC=60000000", "READY=1\nSTATUS="} {
		n, err := listener.Read(buffer)
		require.NoError(t, err)
		require.Equal(t, want, string(buffer[:n]))
	}
}
