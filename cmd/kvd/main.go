package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime/debug"
	"strings"
	"syscall"
	"time"
	"unicode"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zapgrpc"
	"google.golang.org/grpc/grpclog"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/adopt/applier"
	"github.com/kvd-io/kvd/server"
	"github.com/kvd-io/kvd/version"
)

const (
	exitStopped = 0
	exitFailed  = 1
	exitUsage   = 2
)

// stopTimeout limits a graceful stop. It is shorter than the 30 s or more that supervisors wait
// before they kill a process.
const stopTimeout = 20 * time.Second

// failedStopTimeout limits the shutdown after a fatal error, when parts of the member may hang.
const failedStopTimeout = 3 * time.Second

// member is a running cluster member, as started by package server.
type member interface {
	// CaughtUp returns an error until the member has its data. It does not block.
	CaughtUp() error
	// Retire is called before Close. If the member will not be restarted, Retire makes it leave its
	// cluster. It blocks until the member's data has been moved or ctx is canceled.
	Retire(ctx context.Context)
	// Close stops the member gracefully, and returns when it has stopped.
	Close()
	// Stopped delivers an error if the member fails.
	Stopped() <-chan error
}

// invocation holds the dependencies of run, so that tests can replace them.
type invocation struct {
	args, environ  []string
	stdout, stderr io.Writer
	signals        <-chan os.Signal
	start          func(context.Context, *config.Config) (member, error)
	stopTimeout    time.Duration
}

func main() {
	applier.RunIfChild()
	calmMonitor()
	panicsAbort()
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	os.Exit(run(&invocation{
		args: os.Args[1:], environ: os.Environ(), stdout: os.Stdout, stderr: os.Stderr,
		signals: signals, start: startMember, stopTimeout: stopTimeout,
	}))
}

// run runs the program and returns the exit code.
func run(p *invocation) int {
	if len(p.args) > 0 && p.args[0] == "demo" {
		return runDemo(p)
	}
	if len(p.args) > 0 && p.args[0] == "proxy" {
		return runProxy(p)
	}
	if requestsCheck(p.args) {
		return runCheck(p)
	}
	invocation, err := config.Parse(p.args, p.environ)
	var usage *config.UsageError
	switch {
	case errors.As(err, &usage):
		fmt.Fprintf(p.stderr, "kvd: %v\n\n", usage)
		return exitWith(exitUsage, config.WriteUsage(p.stderr))
	case err != nil:
		return refuse(p.stderr, err)
	case invocation.Help:
		return exitWith(exitStopped, invocation.WriteHelp(p.stdout))
	case invocation.Version:
		return exitWith(exitStopped, printVersion(p.stdout))
	}
	cfg := invocation.Config
	logger, level, err := cfg.NewLogger()
	if err != nil {
		return refuse(p.stderr, err)
	}
	defer func() { _ = logger.Sync() }() // syncing a terminal fails, which is harmless
	cfg.Logger, cfg.LogLevelNow = logger, &level
	logGRPC(logger, level)
	return serve(p, cfg)
}

// exitWith returns the given exit code, or exitFailed if err is not nil. err is the error from
// writing the program's output.
func exitWith(code int, err error) int {
	if err != nil {
		return exitFailed
	}
	return code
}

// refuse prints the configuration's problems, one per line.
func refuse(stderr io.Writer, err error) int {
	for _, problem := range problemsIn(err) {
		fmt.Fprintf(stderr, "kvd: failed to verify flags: %s\n", oneLine(problem.Error()))
	}
	return exitFailed
}

// problemsIn splits a config.InvalidError into its problems. Any other error is one problem.
func problemsIn(err error) []error {
	if invalid, ok := errors.AsType[*config.InvalidError](err); ok {
		return invalid.Problems
	}
	return []error{err}
}

// logGRPC redirects gRPC's log to kvd's logger. gRPC's entries below the error level only repeat
// kvd's own, so they are shown only with --log-level debug.
func logGRPC(logger *zap.Logger, level zap.AtomicLevel) {
	if level.Enabled(zapcore.DebugLevel) {
		grpclog.SetLoggerV2(zapgrpc.NewLogger(logger))
		return
	}
	grpclog.SetLoggerV2(quietGRPCLogger{zapgrpc.NewLogger(logger.WithOptions(zap.IncreaseLevel(zapcore.ErrorLevel)))})
}

// quietGRPCLogger keeps gRPC from formatting verbose messages that would be discarded. zapgrpc
// takes verbosity 2 for the error level, and so reports it as enabled.
type quietGRPCLogger struct{ *zapgrpc.Logger }

// V implements grpclog.LoggerV2.
func (quietGRPCLogger) V(int) bool { return false }

// serve runs a member until a signal comes or it crashes.
func serve(p *invocation, cfg *config.Config) int {
	logger := cfg.Logger
	logger.Info("starting kvd",
		zap.String("etcd-version", version.Etcd()), zap.String("kvd-version", version.Version),
		zap.String("git-sha", version.Commit), zap.String("name", cfg.Name), zap.String("data-dir", cfg.DataDir),
		zap.String("config-file", cfg.File))
	if err := checkService(cfg, fileExists); err != nil {
		failedToStart(p.stderr, logger, err)
		return exitUsage // systemd must not retry
	}
	if err := checkNewDirectory(cfg); err != nil {
		return failedToStart(p.stderr, logger, err)
	}
	serving, stopServing := context.WithCancel(context.Background())
	defer stopServing()
	if err := prepareProcess(serving, p.environ, cfg); err != nil {
		return failedToStart(p.stderr, logger, err)
	}
	if err := server.Prepare(cfg); err != nil {
		return failedToStart(p.stderr, logger, err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	started := make(chan outcome, 1)
	go func() {
		running, err := p.start(ctx, cfg)
		started <- outcome{running, err}
	}()
	var running member
	select {
	case result := <-started:
		if result.err != nil {
			return failedToStart(p.stderr, logger, result.err)
		}
		running = result.member
	case first := <-p.signals:
		logger.Info("received signal; aborting startup", zap.Stringer("signal", first))
		return endWith(p, logger, true, func() {
			cancel()
			if result := <-started; result.err == nil {
				result.member.Close()
			}
		})
	}

	stopAnnouncing := announceReady(logger, running)
	code, asked := exitStopped, false
	select {
	case first := <-p.signals:
		asked = true
		stopAnnouncing()
		logger.Info("received signal; shutting down", zap.Stringer("signal", first))
		retire(p, running)
	case err := <-running.Stopped():
		stopAnnouncing()
		if server.Removed(err) {
			logger.Warn("the member is exiting", zap.Error(err))
			break
		}
		plainly(logger).Error("the member failed", zap.Error(err))
		code = exitFailed
		p.stopTimeout = min(p.stopTimeout, failedStopTimeout)
	}
	notifySystemd(logger, "STOPPING=1")
	return max(code, endWith(p, logger, asked, running.Close))
}

// retire calls the member's Retire method, so that a member that will not be restarted can leave
// its cluster. A second signal cancels the call.
func retire(p *invocation, running member) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		running.Retire(ctx)
	}()
	select {
	case <-done:
	case <-p.signals:
		cancel()
		<-done
	}
}

// failedToStart reports a failed start in the log and in one line on stderr. A removed member exits
// with success, because a service manager would otherwise restart it forever.
func failedToStart(stderr io.Writer, logger *zap.Logger, err error) int {
	if server.Removed(err) {
		logger.Warn("the member is exiting", zap.Error(err))
		printLast(stderr, logger, err.Error())
		return exitStopped
	}
	plainly(logger).Error("failed to start", zap.Error(err))
	printLast(stderr, logger, "failed to start: "+err.Error())
	return exitFailed
}

// printLast flushes the log and then prints a final line to stderr. It gives up after a timeout if
// stderr is blocked.
func printLast(stderr io.Writer, logger *zap.Logger, text string) {
	_ = logger.Sync() // syncing a terminal fails, which is harmless
	printed := make(chan struct{})
	go func() {
		defer close(printed)
		fmt.Fprintf(stderr, "kvd: %s\n", oneLine(text))
	}()
	select {
	case <-printed:
	case <-time.After(failedStopTimeout):
	}
}

// plainly returns a logger without stack traces, for errors that are not caused by bugs.
func plainly(logger *zap.Logger) *zap.Logger {
	return logger.WithOptions(zap.AddStacktrace(zapcore.InvalidLevel))
}

// oneLine flattens text from files and other members, so that it cannot forge lines of output.
func oneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.ReplaceAll(strings.TrimSpace(text), "\n", "; "))
}

// outcome is the result of starting a member.
type outcome struct {
	member member
	err    error
}

// endWith runs the shutdown function work and returns the exit code. It stops waiting for that
// function if a second signal arrives or the stop timeout expires. The parameter asked is true if
// the first signal has already been received.
func endWith(p *invocation, logger *zap.Logger, asked bool, work func()) int {
	done := make(chan struct{})
	go func() {
		defer close(done)
		work()
	}()
	timeout := time.NewTimer(p.stopTimeout)
	defer timeout.Stop()
	for {
		select {
		case <-done:
			logger.Info("stopped")
			return exitStopped
		case sig := <-p.signals:
			if !asked {
				logger.Info("received signal; the member is already shutting down", zap.Stringer("signal", sig))
				asked = true
				continue
			}
			logger.Warn("received another signal; exiting immediately", zap.Stringer("signal", sig))
			if number, ok := sig.(syscall.Signal); ok {
				return 128 + int(number)
			}
			return exitFailed
		case <-timeout.C:
			logger.Error("shutdown timed out; exiting", zap.Duration("waited", p.stopTimeout))
			return exitFailed
		}
	}
}

// panicsAbort makes a panic end the process with SIGABRT. By default, Go exits with code 2 after a
// panic. That is also the code of a usage error, after which supervisors do not restart kvd.
// panicsAbort also disables core dumps, because they would contain all keys. It does nothing if
// GOTRACEBACK is set.
func panicsAbort() {
	if os.Getenv("GOTRACEBACK") != "" {
		return
	}
	var cores syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_CORE, &cores) != nil {
		return
	}
	cores.Cur = 0
	if syscall.Setrlimit(syscall.RLIMIT_CORE, &cores) == nil {
		debug.SetTraceback("crash")
	}
}

// startMember starts the member that the configuration describes.
func startMember(ctx context.Context, cfg *config.Config) (member, error) {
	running, err := server.Start(ctx, cfg)
	if err != nil {
		return nil, err // a nil *server.Member would be a non-nil interface
	}
	return running, nil
}

// printVersion writes the output of --version. The highest supported cluster compatibility level is
// printed last, so that scripts can keep reading the other lines by position.
func printVersion(w io.Writer) error {
	if err := version.Print(w); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "Compatibility Level: %d\n", version.Newest)
	return err
}
