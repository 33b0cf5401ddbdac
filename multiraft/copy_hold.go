package multiraft

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/internal/transfer"
)

const (
	// silenceTimeout is how long the receiver of a copy may be silent before it counts as gone.
	silenceTimeout = time.Minute
	// catchUpTimeout is how long a receiver that responds may take to acknowledge another entry. It
	// accepts only a limited backlog while it builds its store from a stream.
	catchUpTimeout = 10 * time.Minute
)

// The reasons why a hold ends.
var (
	errCaughtUp     = errors.New("the receiver has caught up")
	errSuperseded   = errors.New("a newer copy has begun")
	errReceiverGone = errors.New("the receiver has stopped responding")
	errNoProgress   = errors.New("the receiver makes no progress")
	errSenderFull   = errors.New("the sender's disk has no space to keep the Raft log")
)

// hold keeps a leader's log for one receiver, from the moment at which the state is captured until
// the receiver has caught up. The fields below ctx are guarded by holds.mu.
type hold struct {
	// id is the ID of the checkpoint. For a stream, it is 0 and checkpoint is nil.
	id         uint64
	checkpoint *transfer.Checkpoint
	// disks is the state of the sender's disks at the start.
	disks []transfer.Disk
	// sent is closed when the attempt to send the checkpoint has ended.
	sent   chan struct{}
	cancel context.CancelCauseFunc
	ctx    context.Context

	// The receiver is unknown until Dragonboat passes the first chunk to the transport.
	replica, member uint64
	source          *transfer.Source
	// floor is the last entry that the receiver does not need.
	floor     uint64
	delivered bool
	// completing is set while the sender completes the checkpoint. The receiver has no offer yet.
	completing bool
	// installing is set if the receiver may acknowledge entries long before it can apply them.
	installing bool
	// target is the leader's applied index at the previous check.
	target                        uint64
	heardAt, advancedAt, behindAt time.Time
}

// holds is the set of a replica's holds. It has at most one per receiver.
type holds struct {
	// count is len(all). It can be read without the lock.
	count atomic.Int32
	mu    sync.Mutex
	all   []*hold
}

func (s *holds) add(o *hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, o)
	s.count.Add(1)
}

// each calls fn with every hold, under the lock. It ends the holds for which fn returns an error.
func (s *holds) each(fn func(*hold) error) {
	if s.count.Load() == 0 {
		return
	}
	var unclaimed []*transfer.Checkpoint
	s.mu.Lock()
	s.all = slices.DeleteFunc(s.all, func(o *hold) bool {
		err := fn(o)
		if err != nil {
			o.cancel(err)
			if o.checkpoint != nil && o.replica == 0 {
				unclaimed = append(unclaimed, o.checkpoint)
			}
		}
		return err != nil
	})
	s.count.Store(int32(len(s.all)))
	s.mu.Unlock()
	for _, c := range unclaimed {
		c.Close()
	}
}

// update calls fn under the lock, unless the hold has ended. An error from fn ends the hold.
func (s *holds) update(o *hold, fn func() error) {
	s.each(func(other *hold) error {
		if other != o {
			return nil
		}
		return fn()
	})
}

// claim assigns the hold with the given ID to the receiver of a snapshot's first chunk. The caller
// must then close its checkpoint. claim returns nil if the hold has ended.
//
// If a checkpoint is already on its way to that receiver, claim returns its hold as running
// instead. Replacing it would loop: the end of the old attempt makes Raft request a further one.
func (s *holds) claim(id uint64, first *raftpb.Chunk, member uint64) (claimed, running *hold) {
	s.each(func(o *hold) error { // older holds come first
		switch {
		case o.replica == first.ReplicaID && id != 0 && o.id != 0 && !o.delivered:
			running = o
		case o.replica == first.ReplicaID:
			return errSuperseded
		case o.replica != 0 || o.id != id || claimed != nil:
		case running != nil:
			return errSuperseded
		default:
			claimed, o.replica, o.member, o.floor = o, first.ReplicaID, member, first.Index
		}
		return nil
	})
	return claimed, running
}

// finish records the result of sending the state.
func (s *holds) finish(o *hold, installing bool, err error) {
	s.update(o, func() error {
		now := time.Now()
		o.delivered, o.installing, o.source, o.target = true, installing, nil, math.MaxUint64
		o.heardAt, o.advancedAt, o.behindAt = now, now, now
		return err
	})
}

// floor returns the index up to which the log may be truncated.
func (s *holds) floor() uint64 {
	floor := uint64(math.MaxUint64)
	s.each(func(o *hold) error {
		floor = min(floor, o.floor)
		return nil
	})
	return floor
}

// heard records a Raft message from another replica.
func (s *holds) heard(m *raftpb.Message, now time.Time) {
	s.each(func(o *hold) error {
		if o.replica != m.From {
			return nil
		}
		if m.Type == raftpb.ReplicateResp && !m.Reject && m.LogIndex > o.floor {
			o.floor, o.advancedAt = m.LogIndex, now
		}
		if o.delivered {
			o.heardAt = now
		}
		return nil
	})
}

// check returns why a hold must end, or nil. It is called periodically.
func (o *hold) check(now time.Time, applied uint64, disks []transfer.Disk) error {
	for i, d := range disks[:min(len(disks), len(o.disks))] {
		// A disk that was already full must still be able to send its replicas away.
		if d.Spare() < 0 && o.disks[i].Free-d.Free > d.Margin()/2 {
			return errSenderFull
		}
	}
	if o.delivered {
		// Under steady writes, a healthy follower is always slightly behind the current index.
		behind := o.floor < min(o.target, applied)
		o.target = applied
		switch {
		case behind && now.Sub(o.advancedAt) > catchUpTimeout:
			return errNoProgress
		case behind:
			o.behindAt = now
		case !o.installing || now.Sub(o.behindAt) > catchUpTimeout:
			return errCaughtUp
		default:
			o.heardAt, o.advancedAt = now, now
		}
	}
	if !o.completing && now.Sub(o.heardAt) > silenceTimeout {
		return errReceiverGone
	}
	return nil
}
