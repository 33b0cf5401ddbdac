package cli

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"

	"github.com/spf13/cobra"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
)

// Operation describes a command that can take long. The command can refine Phase and Outcome
// through the activity.Tracker in its context.
type Operation struct {
	// Phase is the initial text of the progress line.
	Phase string
	// Outcome is printed after a timeout or Ctrl-C. It must be true until the command replaces it.
	Outcome string
	// Check is the kvctl command that shows the result, if there is one.
	Check string
	// Etcdctl marks a command of etcdctl that prints directly and may exit the process, so that a
	// progress line could not be erased.
	Etcdctl bool
}

// Track makes a command show its progress on a terminal, and explain timeouts and interruptions.
// It changes neither the command's standard output nor its exit code.
func (o Operation) Track(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cmd.SetContext(activity.With(cmd.Context()))
		tracker := activity.From(cmd.Context())
		tracker.Phase(o.Phase)
		tracker.SetOutcome(o.outcome(cmd))
		stop := func() bool { return false }
		if terminal, ok := cmd.ErrOrStderr().(*os.File); ok && output.IsTerminal(terminal) {
			stop = o.attach(cmd, terminal)
		}
		err := run(cmd, args)
		interrupted, outcome := stop(), tracker.State().Outcome
		switch {
		case err == nil || outcome == "" || !interrupted && !IsTimeout(err):
			return err
		case cmd.SilenceErrors:
			fmt.Fprintln(cmd.ErrOrStderr(), outcome)
			return err
		}
		return fmt.Errorf("%w\n%s", err, outcome)
	}
}

func (o Operation) outcome(cmd *cobra.Command) string {
	if dryRun, _ := cmd.Flags().GetBool("dry-run"); dryRun { // most commands lack the flag
		return Unchanged
	}
	if o.Check == "" {
		return o.Outcome
	}
	check := SelectedCluster(cmd).Command("%s", o.Check)
	if scopeOf(cmd) == hostScope {
		check = Name + " " + o.Check
	}
	if note := suggestionNote(cmd, ContextName(cmd)); note != "" && !suggests(cmd) { // or else it is already printed
		check += "\nNote: " + output.OneLine(note)
	}
	return o.Outcome + " Check with: " + check
}

// Unchanged is the outcome of a command that has only read so far.
const Unchanged = "The command has stopped, and has changed nothing."

// cleansUpKey is the context key of an *atomic.Bool that UntilInterrupted sets.
type cleansUpKey struct{}

// attach shows the progress and watches for Ctrl-C until stop is called.
func (o Operation) attach(cmd *cobra.Command, terminal *os.File) (stop func() (interrupted bool)) {
	var cleansUp atomic.Bool
	cmd.SetContext(context.WithValue(cmd.Context(), cleansUpKey{}, &cleansUp))
	cmd.SetOut(output.AboveProgress(cmd.OutOrStdout()))
	cmd.SetErr(output.AboveProgress(terminal))
	ctx, cancel := context.WithCancel(cmd.Context())
	var running sync.WaitGroup
	running.Go(func() { output.ShowProgress(ctx, terminal, o.Etcdctl) })

	signals, interrupted := make(chan os.Signal, 1), false
	if !signal.Ignored(os.Interrupt) {
		signal.Notify(signals, os.Interrupt)
	}
	running.Go(func() {
		if _, interrupted = <-signals; !interrupted || cleansUp.Load() {
			return
		}
		signal.Stop(signals)
		output.PauseProgress()
		fmt.Fprintln(terminal, "Interrupted.", activity.From(ctx).State().Outcome)
		// Die from the signal, so that a calling shell script stops too.
		if self, err := os.FindProcess(os.Getpid()); err == nil {
			_ = self.Signal(os.Interrupt) // if this fails, the next Ctrl-C ends the process
		}
	})
	return func() bool {
		signal.Stop(signals)
		close(signals)
		cancel()
		running.Wait()
		cmd.SetOut(nil) // inherit the root's writers again
		cmd.SetErr(nil)
		return interrupted
	}
}
