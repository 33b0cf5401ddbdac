package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/traffic"
)

// pollInterval is the pause between two checks of a condition.
const pollInterval = 50 * time.Millisecond

// until polls cond until it succeeds or the deadline passes.
func until(ctx context.Context, deadline time.Time, what string, cond func(context.Context) error) error {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if err := probe.Until(ctx, pollInterval, cond); err != nil {
		return fmt.Errorf("%s: no recovery in time after all faults ended: %w", what, err)
	}
	return nil
}

// checkServing checks that every member serves reads and writes on every shard again.
func (r *round) checkServing(ctx context.Context, healed time.Time) error {
	errs := make([]error, len(r.cluster.Members))
	var wg sync.WaitGroup
	for i, m := range r.cluster.Members {
		c := r.clients[3*i]
		checker := r.traffic.Client(400+i, m.Name, r.plain[i], c.Rand)
		wg.Go(func() {
			// One attempt sends a whole series of requests. All of them must succeed, which shows
			// that the recovery is stable.
			errs[i] = until(ctx, healed.Add(r.cfg.Recovery), "service through "+m.Name, func(ctx context.Context) error {
				// A member whose disk was full may exit only now, after the fault has ended.
				// Restart it, as a service manager would.
				if err := r.start(m); err != nil {
					return err
				}
				for k := 0; k < traffic.Keys; k += 3 {
					if _, err := checker.Do(ctx, history.Request{Put: &pb.PutRequest{Key: []byte(traffic.Key(k)), Value: checker.Value()}}); err != nil {
						return err
					}
				}
				for _, serializable := range []bool{false, true} {
					all := &pb.RangeRequest{Key: []byte(traffic.Begin), RangeEnd: []byte(traffic.End), Serializable: serializable}
					if _, err := checker.Do(ctx, history.Request{Range: all}); err != nil {
						return err
					}
				}
				return nil
			})
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	r.note("everything serves again after %v", time.Since(healed).Round(time.Millisecond))
	return nil
}

// awaitEnoughHistory lets the clients continue until the recorded history has enough responses and
// watches to be worth checking. Normally it has enough already, unless the machine stalled during
// the test.
func (r *round) awaitEnoughHistory(ctx context.Context) error {
	return until(ctx, time.Now().Add(r.cfg.Recovery), "traffic", func(context.Context) error {
		responses := 0
		for _, op := range r.traffic.Recorder.Operations() {
			if op.Outcome == history.Succeeded {
				responses++
			}
		}
		all, done, open := r.watchers.Snapshot()
		if watches := len(all) + len(done) + len(open); responses <= minResponses || watches < minWatches {
			return fmt.Errorf("the history has only %d responses and %d watches", responses, watches)
		}
		return nil
	})
}

// checkWatchesCaughtUp checks that every watch delivers the last write.
func (r *round) checkWatchesCaughtUp(ctx context.Context, healed time.Time) error {
	deadline := healed.Add(r.cfg.Recovery)
	if soon := time.Now().Add(r.cfg.Recovery / 2); soon.After(deadline) {
		deadline = soon // splits and write bursts that were in progress may have only just finished
	}
	return until(ctx, deadline, "watches", func(context.Context) error { return r.watchers.CaughtUp() })
}

// checkHistory runs all checks on the recorded history.
func (r *round) checkHistory(result *Result, complete bool) error {
	errs := r.crashErrors()
	var err error
	result.Report, result.Watches, err = r.watchers.Judge(complete)
	result.OneShard = r.traffic.OneShard()
	return errors.Join(append(errs, err)...)
}

// crashErrors returns an error for each member that exited unexpectedly or panicked.
func (r *round) crashErrors() []error {
	r.mu.Lock()
	errs := append([]error(nil), r.mu.unexpectedExits...)
	r.mu.Unlock()
	for _, m := range r.cluster.Members {
		said := m.Panic()
		// A member panics on purpose if it cannot write its Raft log. Accept that panic only if the
		// test filled this member's disk.
		first, _, _ := strings.Cut(said, "\n")
		if said != "" && !(strings.HasSuffix(first, "no space left on device") && r.mu.mayExit[m]) {
			errs = append(errs, fmt.Errorf("member %s printed %s", m.Name, said))
		}
	}
	return errs
}

// checkHashes checks that all members have the same hash.
func (r *round) checkHashes(ctx context.Context) error {
	rev := r.watchers.Position()
	return until(ctx, time.Now().Add(r.cfg.Recovery), "hashes", func(ctx context.Context) error {
		sums := map[uint32][]string{}
		for i, m := range r.cluster.Members {
			h, err := r.plain[i].HashKV(ctx, m.ClientURL, rev)
			if err != nil {
				return fmt.Errorf("hash of %s at %d: %w", m.Name, rev, err)
			}
			sums[h.Hash] = append(sums[h.Hash], m.Name)
		}
		if len(sums) > 1 {
			return fmt.Errorf("replicas differ at revision %d: %v", rev, sums)
		}
		return nil
	})
}

// saveEvidence writes the timeline, the recorded history and the members' logs of a failed round to
// a temporary directory, and adds the directory's path to the error.
func (r *round) saveEvidence(err error) error {
	dir, mkErr := os.MkdirTemp("", fmt.Sprintf("kvd-chaos-%d-", r.cfg.Seed))
	if mkErr != nil {
		return errors.Join(err, mkErr)
	}
	r.mu.Lock()
	timeline := strings.Join(r.mu.timeline, "\n")
	r.mu.Unlock()
	write := func(name string, b []byte) {
		mkErr = errors.Join(mkErr, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	write("timeline", []byte(timeline+"\n"))
	write("error", []byte(err.Error()+"\n"))
	if r.watchers != nil {
		mkErr = errors.Join(mkErr, r.watchers.Keep(dir))
	}
	for _, m := range r.cluster.Members {
		write(m.Name+".log", []byte(m.Log()))
	}
	return errors.Join(fmt.Errorf("seed %d failed; timeline, history and logs are in %s: %w", r.cfg.Seed, dir, err), mkErr)
}
