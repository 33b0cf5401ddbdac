package placement

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// local is this member's replica of the placement group, shared by all components of a Node. It
// provides the applied cluster state and proposes commands.
type local struct {
	cfg Config
	log *zap.Logger
	// ctx is canceled when the node is closed.
	ctx      context.Context
	view     atomic.Pointer[clusterstate.View]
	notifier viewNotifier
	stats    sequencer.Counters
	// announced is the latest claim that a sequencer has announced, or nil.
	announced atomic.Pointer[announcedClaim]
}

// Changed returns a channel that is closed at the next change of members, descriptors, settings or
// ownership. Call it before reading the view, so that no change is missed.
func (l *local) Changed() <-chan struct{} { return l.notifier.next() }

// View returns the cluster state that this member has applied. It may be stale; see Barrier.
func (l *local) View() *clusterstate.View { return l.view.Load() }

// Map returns the map of key ranges to shards, as this member has applied it.
func (l *local) Map() *clusterstate.Map { return l.View().Map }

// Members returns the members that this replica has applied, sorted by ID. The caller must not
// modify them.
func (l *local) Members() []*kvdpb.Member { return l.View().Members }

// ClusterID returns the cluster's ID, or zero until the bootstrap entry is applied.
func (l *local) ClusterID() uint64 { return l.View().ClusterID }

func (l *local) sequencer() (member, epoch uint64) {
	own := &l.View().Ownership
	if claim := l.announced.Load(); claim != nil && claim.epoch > own.Epoch {
		return claim.member, claim.epoch
	}
	if own.Released {
		return 0, own.Epoch
	}
	return own.Member, own.Epoch
}

// Serving reports whether this member is the sequencer and has started to serve requests.
func (l *local) Serving() bool {
	own := l.View().Ownership
	return l.owns(own) && own.Serving
}

// owns reports whether this process, and not an earlier run of this member, owns the placement
// group.
func (l *local) owns(own ownership.State) bool {
	return own.IsOwner(l.cfg.Member, l.cfg.Replica, l.cfg.Incarnation) && !own.Released
}

// Subscribe calls fn once with the current cluster state, and again after each change of members,
// descriptors, ownership, alarms or the compaction revision. One goroutine calls all subscribers,
// without holding locks. Changes in quick succession may result in a single call. The returned
// function cancels the subscription but does not wait for a call in progress.
func (l *local) Subscribe(fn func(*clusterstate.View)) (cancel func()) {
	return l.notifier.subscribe(fn)
}

// Barrier returns once this member has applied every change to the cluster state that was committed
// before the call.
func (l *local) Barrier(ctx context.Context) error {
	return l.retry(ctx, func(ctx context.Context) (bool, error) {
		// Set a timeout, because a ReadIndex request that is lost in a leader change never returns.
		ctx, cancel := context.WithTimeout(ctx, l.cfg.Election)
		defer cancel()
		err := l.cfg.Raft.ReadIndex(ctx)
		return err == nil, err
	})
}

// retry calls try with exponential backoff until try reports done. If ctx ends first, retry returns
// the context's error joined with the last error from try.
func (l *local) retry(ctx context.Context, try func(context.Context) (done bool, err error)) error {
	delay := newRetryTimer(sequencer.Soon, sequencer.Later)
	defer delay.stop()
	for {
		changed := l.Changed()
		done, err := try(ctx)
		if done {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		case <-l.ctx.Done():
			return sequencer.ErrClosed
		case <-changed:
		case <-delay.after():
		}
	}
}

// propose proposes a command and waits a bounded time for the outcome.
func (l *local) propose(cmd *kvdpb.PlacementCommand) Proposed {
	ctx, cancel := context.WithTimeout(l.ctx, 2*l.cfg.Election)
	defer cancel()
	return l.proposeIn(ctx, cmd)
}

func (l *local) proposeIn(ctx context.Context, cmd *kvdpb.PlacementCommand) Proposed {
	b, err := proto.Marshal(cmd)
	if err != nil {
		return Proposed{Fate: NotAppended, Err: fmt.Errorf("encode command: %w", err)}
	}
	return l.cfg.Raft.Propose(ctx, b)
}

func (l *local) failed(what string, out Proposed) error {
	l.stats.Rejected.Add(1)
	if out.Fate == Applied {
		return fmt.Errorf("%s was rejected: %s", what, out.Result.GetReason())
	}
	return fmt.Errorf("%s did not get through: %w", what, out.Err)
}

// ready reports whether a member's replica of the placement group has caught up. It sends an RPC to
// that member.
func (l *local) ready(ctx context.Context, m *kvdpb.Member) bool {
	if m.Id == l.cfg.Member {
		return true
	}
	// A member that was never started has no name yet and is not asked.
	if m.Name == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, l.cfg.Election)
	defer cancel()
	return l.queryCaughtUp(ctx, m.Id) == nil
}

// queryCaughtUp waits until another member has applied all entries that were committed before the
// call.
func (l *local) queryCaughtUp(ctx context.Context, member uint64) error {
	conn, err := l.cfg.Conn(member)
	if err == nil {
		_, err = kvdpb.NewPlacementClient(conn).CaughtUp(ctx, &kvdpb.CaughtUpRequest{})
	}
	if err != nil {
		return fmt.Errorf("ask member %016x whether it has caught up: %w", member, err)
	}
	return nil
}

// await waits until the view satisfies a condition, ctx ends or the node is closed.
func (l *local) await(ctx context.Context, holds func(*clusterstate.View) bool) error {
	for {
		changed := l.Changed()
		if holds(l.View()) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-l.ctx.Done():
			return sequencer.ErrClosed
		}
	}
}
