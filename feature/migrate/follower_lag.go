package migrate

import (
	"context"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// sampleEvery is how often the leader reads the source's revision.
	sampleEvery = 2 * time.Second
	// toleratedLag is the lag up to which the standby counts as current.
	toleratedLag = 5 * time.Second
	// gapAfter is how old the last proof that the standby was current may be before a gap begins.
	gapAfter = toleratedLag + sampleEvery
	// silenceTimeout is how long the source may be unreachable before the leader reads its
	// credentials and connects again.
	silenceTimeout = 15 * time.Second
)

// measure compares the standby's revision with the source's, and records where gaps begin and end.
// It writes nothing while the standby stays current. It returns if the source is unreachable or has
// gone back in time.
func (f *Follower) measure(ctx context.Context, from *source.Source, r *client.Replicator, follower *kvdpb.StandbyFollower, lag *client.LagMeter) error {
	for range timeutil.Every(ctx, sampleEvery) {
		reached, asked := f.view().Reached(), time.Now()
		reading, cancel := context.WithTimeout(ctx, toleratedLag)
		revision, err := from.Revision(reading)
		cancel()
		var heard time.Time
		f.locked(func() {
			if err == nil {
				f.mu.heard = time.Now()
			}
			heard = f.mu.heard
		})
		if err != nil && time.Since(heard) > silenceTimeout {
			return err
		}
		f.failed(ctx, err)
		if err == nil {
			if err := client.CheckNotBehind(revision, reached); err != nil {
				return err
			}
			lag.Sample(revision, asked)
			for delay := timeutil.NewBackoff(5*time.Millisecond, sampleEvery/10); time.Since(asked) < sampleEvery; {
				if r.Connected() && f.view().WindowEnd > revision || !delay.Wait(ctx) {
					break
				}
			}
		}
		f.failed(ctx, f.judge(ctx, r.Connected(), follower, lag))
	}
	return ctx.Err()
}

// judge decides from the samples whether the standby is current. Equal revisions prove that only
// if checked is set, because a restored source reuses revisions.
func (f *Follower) judge(ctx context.Context, checked bool, follower *kvdpb.StandbyFollower, lag *client.LagMeter) error {
	// Check the previous sample first. If this process was paused, the new one is reached quickly.
	if time.Since(lag.Current.At) > gapAfter {
		if err := f.beginGap(ctx, follower, lag.Current); err != nil {
			return err
		}
	}
	if !checked {
		return nil
	}
	lag.Reach(f.view().WindowEnd - 1)
	f.lastCurrent.Store(new(lag.Current))
	current := time.Since(lag.Current.At) <= toleratedLag
	f.locked(func() {
		f.mu.current = lag.Current.At
		if current {
			f.mu.err, f.mu.futile = nil, 0
		}
	})
	if !current || clusterstate.CurrentGap(f.view().Standby().GetGaps()) == nil {
		return nil
	}
	return f.recordGap(ctx, follower, &kvdpb.StandbyGap{UntilMs: time.Now().UnixMilli()})
}

// beginGap records that the standby has not been current since a sample, unless that is known.
func (f *Follower) beginGap(ctx context.Context, follower *kvdpb.StandbyFollower, since client.LagSample) error {
	if clusterstate.CurrentGap(f.view().Standby().GetGaps()) != nil {
		return nil
	}
	return f.recordGap(ctx, follower, &kvdpb.StandbyGap{After: since.Revision, FromMs: since.At.UnixMilli()})
}

// beginOverdueGap begins a gap before a revision that arrives late, for example after this process
// was paused. If the session ended before the next call of judge, the next session would take that
// arrival as proof that the standby was current.
func (s *Standby) beginOverdueGap(ctx context.Context, session uint64, b *kvdpb.Standby, arrived time.Time) error {
	since := s.lastCurrent.Load()
	if clusterstate.CurrentGap(b.Gaps) != nil || since == nil || arrived.Sub(since.At) <= gapAfter {
		return nil
	}
	gap := &kvdpb.StandbyGap{After: since.Revision, FromMs: since.At.UnixMilli()}
	_, err := s.cfg.Placement.Update(ctx, clusterstate.Command(&kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Gap{Gap: gap}}))
	return refusal(err)
}

func (f *Follower) recordGap(ctx context.Context, follower *kvdpb.StandbyFollower, g *kvdpb.StandbyGap) error {
	b := f.view().Standby()
	if b.GetFeeder() != follower.Feeder {
		return client.ErrTakenOver
	}
	if _, err := f.change(ctx, &kvdpb.StandbyCommand{Session: b.Session, Step: &kvdpb.StandbyCommand_Gap{Gap: g}}); err != nil {
		return fmt.Errorf("record a gap: %w", err)
	}
	return nil
}

// readFence reports whether an interrupted cutover has left the source's writes blocked, and
// records that for the status. The request enters etcd's log, so it is sent only after a cutover.
func (f *Follower) readFence(ctx context.Context, from *connection) (bool, error) {
	if f.view().Standby().GetFences().GetComplete() {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	state, err := fence.Read(ctx, from.client)
	if err == nil {
		f.locked(func() { f.mu.fenced = state.Stands() })
	}
	return state.Stands(), err
}

// awaitUnfenced returns nil once the source accepts writes again.
func (f *Follower) awaitUnfenced(ctx context.Context, from *connection) error {
	for range timeutil.EveryAfter(ctx, sampleEvery) {
		if fenced, err := f.readFence(ctx, from); err != nil || !fenced {
			return err
		}
	}
	return ctx.Err()
}
