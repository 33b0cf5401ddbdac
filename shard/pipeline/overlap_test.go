package pipeline

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

const testRoundTrip = 80 * time.Millisecond

var errDeposed = errors.New("not the owner")

// farSequencer responds after testRoundTrip, or as fault says.
type farSequencer struct {
	ownership.Sequencer
	committer GroupCommitter
	reported  time.Duration
	assigned  int64
	fault     func() (time.Duration, error)
}

func (s *farSequencer) OverlapRoundTrip() time.Duration { return s.reported }

func (s *farSequencer) Allocate(ctx context.Context, n int, auth uint64) (ownership.Grant, error) {
	return s.BeginAllocate(n, auth)(ctx)
}

func (s *farSequencer) BeginAllocate(n int, _ uint64) func(context.Context) (ownership.Grant, error) {
	grant, delay, err := ownership.Grant{First: 2 + s.assigned}, testRoundTrip, error(nil)
	if s.fault != nil {
		delay, err = s.fault()
	}
	if err == nil {
		s.assigned += int64(n)
	}
	return func(ctx context.Context) (ownership.Grant, error) {
		select {
		case <-time.After(delay):
			return grant, err
		case <-ctx.Done():
			return ownership.Grant{}, ctx.Err()
		}
	}
}

// farShard is a [Tenure] that applies each batch after testRoundTrip, and checks revision order.
type farShard struct {
	silent
	t        *testing.T
	p        *Pipeline
	cancel   func()
	applied  chan struct{}
	revision int64
}

func newFarShard(t *testing.T, sequencer *farSequencer) *farShard {
	ctx, cancel := context.WithCancel(t.Context())
	s := &farShard{t: t, cancel: cancel, applied: make(chan struct{})}
	s.lost = make(chan multiraft.Signal)
	close(s.applied)
	s.p = New(Env{Ctx: ctx, Tenure: s, Now: time.Now, Go: func(f func()) { go f() }, GroupCommitter: &sequencer.committer,
		Sequencer: sequencer, Limits: Limits{Writes: 1000, BatchWrites: 100, BatchBytes: 1 << 20, Depth: 3}})
	return s
}

func (s *farShard) Observe(ownership.Reading) {}
func (s *farShard) NotOwner() error           { return errDeposed }
func (s *farShard) End()                      { s.over.Store(true); s.cancel(); s.p.Stop() }

func (s *farShard) Propose(cmd []byte) (Proposal, error) {
	var b command.Batch
	assert.NoError(s.t, b.Decode(cmd))
	for _, txn := range b.Txns {
		assert.Greater(s.t, txn.Revision, s.revision)
		s.revision = txn.Revision
	}
	previous, applied := s.applied, make(chan struct{})
	s.applied = applied
	time.AfterFunc(testRoundTrip, func() {
		<-previous
		s.p.Applied(b.Seq, shardstate.Accepted, 0, time.Now())
		close(applied)
	})
	return s, nil
}

// result is a [Sender] that delivers the write's error.
type result chan error

func (r result) Applied()          { r <- nil }
func (r result) Respond(Outcome)   {}
func (r result) Undecided()        {}
func (r result) Abandon(err error) { r <- err }

// put starts a write, and returns after a quarter of a round trip.
func (s *farShard) put() result {
	r := make(result, 1)
	assert.NoError(s.t, s.p.Admit(0))
	s.p.Enqueue(&Write{Ctx: s.t.Context(), Sender: r, Writer: &writers.Writer{},
		Txn: command.Txn{Effects: []mvcc.Effect{{Key: keyspace.User([]byte("k")), Tombstone: true}}}})
	<-time.After(testRoundTrip / 4)
	return r
}

func TestPutDoesNotWaitForEarlierRequestForRevisions(t *testing.T) {
	for reported, roundTrips := range map[time.Duration]float64{testRoundTrip: 2, 0: 2.75} {
		synctest.Test(t, func(t *testing.T) {
			sequencer := &farSequencer{reported: reported}
			a, b := newFarShard(t, sequencer), newFarShard(t, sequencer)
			a.put()
			began := time.Now()
			require.NoError(t, <-b.put())
			require.InDelta(t, roundTrips, float64(time.Since(began))/float64(testRoundTrip), 0.01)
		})
	}
}

func TestBarrierAndReservationWaitForAllOverlappingRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := newFarShard(t, &farSequencer{reported: testRoundTrip}), time.Now()
		s.put()
		s.put()
		hold, reserved, passed := &Hold{}, make(chan time.Duration, 1), make(chan time.Duration, 1)
		s.p.Barrier(func(bool) { passed <- time.Since(began) })
		require.NoError(t, s.p.Admit(0))
		s.p.Reserve(hold, func(error) { reserved <- time.Since(began) })
		later := s.put()
		require.Equal(t, testRoundTrip*5/4, <-reserved)
		require.Equal(t, testRoundTrip*9/4, <-passed)
		require.Equal(t, 1, s.p.Backlog().Queued)
		s.p.Unreserve(hold)
		require.NoError(t, <-later)
	})
}

func TestEndedOwnershipDoesNotWaitForAnotherShardsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sequencer := &farSequencer{reported: testRoundTrip, fault: func() (time.Duration, error) { return time.Minute, nil }}
		a, b, began := newFarShard(t, sequencer), newFarShard(t, sequencer), time.Now()
		first, second, third := a.put(), b.put(), a.put()
		b.End()
		require.ErrorIs(t, <-second, errDeposed)
		b.p.Run()
		require.Less(t, time.Since(began), testRoundTrip)
		require.NoError(t, errors.Join(<-first, <-third))
	})
}

func TestOverlappingRequestsKeepLogOrderDespiteLateAndFailedResponses(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			sequencer := &farSequencer{reported: testRoundTrip, fault: func() (time.Duration, error) {
				return time.Duration(rng.Int64N(int64(3 * testRoundTrip))), []error{ownership.ErrOldAuth, 9: nil}[rng.IntN(10)]
			}}
			var clients sync.WaitGroup
			results := make(chan result, 300)
			for range 3 {
				s := newFarShard(t, sequencer)
				clients.Go(func() {
					for range 100 {
						results <- s.put()
					}
				})
			}
			clients.Wait()
			close(results)
			applied := int64(0)
			for r := range results {
				if <-r == nil {
					applied++
				}
			}
			require.Equal(t, sequencer.assigned, applied, "seed %d", seed)
		})
	}
}

func TestBusyMemberKeepsOneRequestInFlight(t *testing.T) {
	c, sequencer := &GroupCommitter{usual: 30}, &farSequencer{reported: 5 * time.Millisecond}
	require.Zero(t, c.overlapInterval(sequencer))
}
