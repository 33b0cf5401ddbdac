package placement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// leaving tracks which members are shutting down, so that a clean restart skips no revision.
//
// When all members stop at once, each must wait until the others have finished their work.
// Committing that work and recording the exact next revision both need a quorum. When members stop
// one at a time, the member whose stop would break the quorum must wait until the sequencer has
// recorded the next revision. A single stopping member does not wait.
//
// This information may be wrong, because messages get lost and members crash. The worst result is a
// bounded wait or a gap in the revisions.
type leaving struct {
	*local
	sync.Mutex
	// count is the number of other members that are shutting down (the length of l.others). It can
	// be read without the lock.
	count atomic.Int64
	own   sequencer.LeaveStage
	// since is when this member began to stop.
	since time.Time
	// others holds the latest shutdown announcement of each other member that is stopping, by
	// member ID.
	others map[uint64]sequencer.Leave
	// changed is closed and replaced whenever the shutdown stage of any member changes.
	changed chan struct{}
}

func newLeaving(l *local) *leaving {
	return &leaving{local: l, others: map[uint64]sequencer.Leave{}, changed: make(chan struct{})}
}

func (l *leaving) changedLocked() {
	close(l.changed)
	l.changed = make(chan struct{})
}

// recordAnnouncement records a member's shutdown announcement. A stale announcement is harmless,
// because the member sends a new announcement when it restarts.
func (l *leaving) recordAnnouncement(from uint64, m sequencer.Leave) {
	l.Lock()
	defer l.Unlock()
	old := l.others[from]
	if old.Incarnation == m.Incarnation && m.Stage < old.Stage {
		return
	}
	l.others[from] = m
	if m.Stage == sequencer.Staying {
		delete(l.others, from)
	}
	l.count.Store(int64(len(l.others)))
	l.changedLocked()
}

// alive is called when a member sends a request to the sequencer. If an earlier run (incarnation)
// of that member announced a shutdown, the request shows that the member has restarted. alive then
// clears the announcement.
func (l *leaving) alive(from, incarnation uint64) {
	if l.count.Load() == 0 {
		return
	}
	l.Lock()
	old, ok := l.others[from]
	l.Unlock()
	if ok && old.Incarnation != incarnation {
		l.recordAnnouncement(from, sequencer.Leave{Stage: sequencer.Staying, Incarnation: incarnation})
	}
}

// majorityStays reports whether a majority of the voters has not announced a shutdown.
func (l *leaving) majorityStays() bool {
	voters, stay := l.voters(l.View()), 0
	l.Lock()
	defer l.Unlock()
	for _, m := range voters {
		_, leaves := l.others[m.Id]
		if !leaves && (m.Id != l.cfg.Member || l.own == sequencer.Staying) {
			stay++
		}
	}
	return replication.IsQuorum(stay, len(voters))
}

func (l *leaving) stage() sequencer.LeaveStage {
	l.Lock()
	defer l.Unlock()
	return l.own
}

// advance raises this member's shutdown stage to s. The stage never decreases.
func (l *leaving) advance(s sequencer.LeaveStage) {
	l.Lock()
	defer l.Unlock()
	if s > l.own {
		if l.own == sequencer.Staying {
			l.since = time.Now()
		}
		l.own = s
		l.changedLocked()
	}
}

// pending lists the members that are stopping and have not finished draining.
func (l *leaving) pending() (members []uint64, changed <-chan struct{}) {
	l.Lock()
	defer l.Unlock()
	for id, m := range l.others {
		if m.Stage == sequencer.Stopping {
			members = append(members, id)
		}
	}
	return members, l.changed
}

// leaves reports whether a member is stopping.
func (l *leaving) leaves(member uint64) bool {
	l.Lock()
	defer l.Unlock()
	return l.others[member].Stage != sequencer.Staying
}

// began returns the time at which this member began to stop.
func (l *leaving) began() time.Time {
	l.Lock()
	defer l.Unlock()
	return l.since
}

const (
	// announceGrace is how long a stopping member waits for the announcements of members that stop
	// at the same time.
	announceGrace = 150 * time.Millisecond
	// drainTimeout is how long Release waits for other stopping members to finish their work, if
	// the context has no deadline.
	drainTimeout = 5 * time.Second
)

// Stopping announces to the other members that this member is shutting down, and prevents it from
// becoming the sequencer. Call it at the start of a shutdown.
func (n *Node) Stopping() {
	n.leaving.announce(sequencer.Stopping)
}

// Leaves reports whether another member has announced that it is stopping.
func (n *Node) Leaves(member uint64) bool { return n.leaving.leaves(member) }

// announce advances this member's shutdown stage and sends the stage to all other members.
func (l *leaving) announce(s sequencer.LeaveStage) {
	l.advance(s)
	frame := sequencer.AppendLeave(nil, sequencer.Leave{Stage: s, Incarnation: l.cfg.Incarnation})
	for _, m := range l.Members() {
		if m.Id == l.cfg.Member {
			continue
		}
		// Ignore the error: a member that cannot be reached is not waiting for this announcement.
		if err := l.cfg.Send(m.Id, frame); err != nil {
			l.log.Debug("placement: could not tell a member of the stop", zap.Uint64("member", m.Id), zap.Error(err))
		}
	}
}

// Release gracefully ends this member's work in the placement group. Call it after the member's
// shards have been drained and released. If this member is the sequencer, it records the exact next
// revision and hands the role over. Release returns when all other stopping members have drained,
// so that this member may stop its raft replicas. If ctx ends first, stopping is still safe but may
// skip revisions.
func (n *Node) Release(ctx context.Context) error {
	n.Stopping()
	var errs []error
	if n.owns(n.View().Ownership) {
		// Before giving up the sequencer role, wait for the other stopping members, which need the
		// sequencer to finish their work. Limit the wait, in case one of those members hangs.
		timeout := drainTimeout
		if deadline, ok := ctx.Deadline(); ok {
			timeout = time.Until(deadline) / 2
		}
		short, cancel := context.WithTimeout(ctx, timeout)
		if err := n.leaving.awaitDrained(short); err != nil {
			errs = append(errs, err)
		}
		cancel()
		n.noteLastRevision(ctx)
		if err := n.claimant.release(ctx); err != nil {
			errs = append(errs, err)
		}
	}
	n.leaving.announce(sequencer.Drained)
	if err := n.leaving.awaitDrained(ctx); err != nil {
		errs = append(errs, err)
	}
	if n.leaving.majorityStays() {
		n.claimant.transferToSuccessor(ctx)
	} else if err := n.claimant.awaitReleased(ctx); err != nil {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// runGreeting tells each other member once that this member is running, which clears the shutdown
// announcement of its previous run.
func (l *leaving) runGreeting() {
	frame := sequencer.AppendLeave(nil, sequencer.Leave{Stage: sequencer.Staying, Incarnation: l.cfg.Incarnation})
	greeted := map[uint64]bool{l.cfg.Member: true}
	p := newRetryTimer(sequencer.Soon, time.Second)
	defer p.stop()
	for {
		changed := l.Changed()
		members := l.Members()
		for _, m := range members {
			if l.stage() != sequencer.Staying {
				return
			}
			greeted[m.Id] = greeted[m.Id] || l.cfg.Send(m.Id, frame) == nil
		}
		var again <-chan time.Time
		if len(members) == 0 || slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return !greeted[m.Id] }) {
			again = p.after()
		} else {
			p.reset()
		}
		select {
		case <-l.ctx.Done():
			return
		case <-changed:
			// The member list may have changed, so loop again and tell new members too that this
			// member is running. As a side effect, every pair of members is connected, and both
			// know since when.
		case <-again:
		}
	}
}

// awaitDrained waits until every other member that has announced a shutdown has finished draining.
func (l *leaving) awaitDrained(ctx context.Context) error {
	wait := announceGrace - time.Since(l.began())
	if len(l.Members()) < 2 {
		wait = 0
	}
	grace := time.NewTimer(wait)
	defer grace.Stop()
	for graced := wait <= 0; ; {
		members, changed := l.pending()
		if len(members) == 0 && graced {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %d stopping members: %w", len(members), ctx.Err())
		case <-l.ctx.Done():
			return sequencer.ErrClosed
		case <-changed:
		case <-grace.C:
			graced = true
		}
	}
}
