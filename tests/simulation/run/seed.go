package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole/result"
)

// simulator holds the test binary and the settings with which simulations are run, one per random
// seed.
type simulator struct {
	binary                  string
	mistake, only, logLevel string
	stacks                  bool
	parallel                int
	// source is the root directory of the source tree to build. coverage is nil unless coverage is
	// being measured.
	source   string
	coverage *coverage
}

// outcome is the result of running the simulation with one random seed.
type outcome struct {
	result.Result
	seed uint64
	cpu  time.Duration
	log  []byte
}

var crash = regexp.MustCompile(`(?m)^(panic: |fatal error: |SIGQUIT: |--- FAIL)(.*\n){1,16}`)

// run runs one simulation in a child process. If that process crashes, run reports a failed outcome
// instead of returning an error.
func (s simulator) run(seed uint64) (outcome, error) {
	o := outcome{seed: seed}
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	cmd := exec.CommandContext(ctx, s.binary, "-test.run=^TestRound$")
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGQUIT) }, 10*time.Second
	// Use fixed arguments and a fixed environment. The Go runtime copies them to the heap, so any
	// difference would change heap addresses and with them the simulation.
	cmd.Args[0] = "simulation"
	cmd.Env = []string{
		"TZ=UTC", "GOMAXPROCS=1", "GOGC=off", "GODEBUG=memprofilerate=0,adaptivestackstart=0,gcshrinkstackoff=1",
		fmt.Sprint("KVD_SIM_SEED=", seed), "KVD_SIM_MISTAKE=" + s.mistake,
		"KVD_SIM_LOG_LEVEL=" + s.logLevel, "KVD_SIM_STACKS=0",
	}
	if s.stacks {
		cmd.Env[len(cmd.Env)-1] = "KVD_SIM_STACKS=1"
	}
	cmd.Env = append(cmd.Env, planEnvironment(seed, s.only)...)
	if s.coverage != nil {
		dir, err := os.MkdirTemp(workDir, "coverage-")
		if err != nil {
			return o, err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		cmd.Dir, cmd.Args = dir, append(cmd.Args, "-test.gocoverdir=.", "-test.coverprofile="+profileName)
	}
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr = &log, &log
	if err := cmd.Start(); err != nil {
		return o, err
	}
	go watchForHang(ctx, cmd.Process.Pid, cancel)
	exit := cmd.Wait()
	if cmd.ProcessState == nil {
		return o, exit
	}
	o.log, o.cpu = log.Bytes(), cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime()
	_, line, found := strings.Cut(string(o.log), "\n"+result.Prefix)
	if found && s.coverage != nil {
		if err := s.coverage.add(cmd.Dir); err != nil {
			return o, err
		}
	}
	if found {
		return o, json.Unmarshal([]byte(line), &o.Result)
	}
	o.Failure = fmt.Sprintf("the simulator crashed (%v): %s", exit, crash.Find(o.log))
	if ctx.Err() != nil {
		o.Failure = fmt.Sprintf("%v; the log has the stacks", context.Cause(ctx))
	}
	return o, nil
}

// runMany runs simulations in parallel. It gets each seed from the function next, until that
// returns false, and passes each outcome to the function done. These two functions are never called
// concurrently.
func (s simulator) runMany(next func() (seed uint64, ok bool), done func(outcome) error) (failure error) {
	var mu sync.Mutex
	var workers sync.WaitGroup
	for range s.parallel {
		workers.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			for failure == nil {
				seed, ok := next()
				if !ok {
					return
				}
				mu.Unlock()
				o, err := s.run(seed)
				mu.Lock()
				if err == nil {
					err = done(o)
				}
				if failure == nil {
					failure = err
				}
			}
		})
	}
	workers.Wait()
	return failure
}

// report prints the seed and the failure message of a failed simulation, and the command that
// replays it. It also saves the simulation's log.
func (s simulator) report(o outcome) error {
	replay, name := fmt.Sprint("make simulate SEED=", o.seed), fmt.Sprint("seed-", o.seed)
	if s.mistake != "" {
		replay, name = replay+" MISTAKE="+s.mistake, name+"-"+s.mistake
	}
	if s.only != "" {
		replay += " ONLY=" + s.only
	}
	if s.coverage != nil {
		replay += " ARGS=-cover"
	}
	path := filepath.Join(workDir, name+".log")
	fmt.Printf("Seed %d FAILED: %.1500s\n  Log: %s\n  Replay: %s\n", o.seed, o.Failure, path, replay)
	return os.WriteFile(path, o.log, 0o644)
}
