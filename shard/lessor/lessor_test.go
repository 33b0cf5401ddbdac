package lessor

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

const (
	testLease = 1
	testTTL   = time.Minute
)

// slowLog is a fake Raft log in which each change of lease records takes one second.
type slowLog struct{ Records }

func (slowLog) Start(map[int64]*kvdpb.LeaseRecord, bool) (wait func() error, leads bool) {
	return func() error {
		<-time.After(time.Second)
		return nil
	}, false
}

// commitNext proposes the next batch of changes, and waits until it is applied.
func (s *Lessor) commitNext() bool {
	defer s.background.Wait()
	return s.next()
}

// agedLease returns a lessor with one lease, whose record shows 10 seconds remaining. The lessor is
// not running, so the test processes each batch of changes by calling commitNext.
func agedLease(t *testing.T) (*Lessor, *lease) {
	s := New(Env{Ctx: t.Context(), Now: time.Now, Records: slowLog{}})
	record := &kvdpb.LeaseRecord{Id: testLease, Ttl: int64(testTTL.Seconds()), RemainingMs: 10_000}
	return s, s.addLocked(record, time.Now().Add(remaining(record)))
}

// startKeepAlive starts a keep-alive in the background, and returns once it has either finished or
// queued its change. The channel receives its result.
func startKeepAlive(t *testing.T, s *Lessor) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := s.keepAlive(t.Context(), testLease)
		done <- err
	}()
	synctest.Wait()
	return done
}

func TestCheckpointRecordsFullTTLAfterKeepAliveInSameBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, l := agedLease(t)
		renewed := startKeepAlive(t, s)
		s.checkpoint([]*lease{l})
		s.commitNext()
		require.NoError(t, <-renewed)
		require.Equal(t, testTTL, remaining(l.record), "the next owner counts down from the record")
	})
}

func TestKeepAliveRestoresFullTTLDespiteOverlappingCheckpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, l := agedLease(t)
		s.checkpoint([]*lease{l})
		renewed := startKeepAlive(t, s)
		s.next()
		s.checkpoint([]*lease{l})
		require.NoError(t, <-renewed)

		<-time.After(5 * time.Second)
		s.next()
		renewed = startKeepAlive(t, s)
		<-time.After(2 * time.Second)
		s.commitNext()
		require.NoError(t, <-renewed)
		require.Equal(t, testTTL, remaining(l.record))
	})
}

func TestLeaseDeletedAndRegrantedInOneBatchGetsFullTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, old := agedLease(t)
		old.ending = true
		for _, record := range []*kvdpb.LeaseRecord{nil, {Id: testLease, Ttl: old.record.Ttl, Nonce: 2}} {
			s.submit(&leaseChange{id: testLease, change: func(*kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) { return record, nil }})
		}
		s.checkpoint([]*lease{old})
		s.commitNext()

		l := s.find(testLease)
		require.False(t, l.ending)
		require.Equal(t, testTTL, time.Until(l.end))
		require.Equal(t, testTTL, remaining(l.record), "the checkpoint was for the earlier lease")
		<-old.gone
	})
}

// plainErrors is an owner that returns the cause of an unknown outcome unchanged.
type plainErrors struct{ Tenure }

func (plainErrors) Ambiguous(cause error) error { return cause }

// The race detector checks that the call does not read the result of its change, which another
// goroutine still writes.
func TestCanceledKeepAliveStillRenewsLease(t *testing.T) {
	s, l := agedLease(t)
	s.env.Tenure = plainErrors{}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var applying sync.WaitGroup
	applying.Go(func() {
		for !s.commitNext() {
			runtime.Gosched()
		}
	})
	answer, err := s.keepAlive(ctx, testLease)
	applying.Wait()
	require.ErrorIs(t, err, context.Canceled)
	require.Nil(t, answer)
	require.Equal(t, testTTL, remaining(l.record))
}

// stuckEndings reports all revoked leases as stuck, or none.
type stuckEndings struct {
	Endings
	stuck bool
}

func (e *stuckEndings) Stuck(int64) bool { return e.stuck }

// unconfirmed is the owner of all keys, and never gets a response from the sequencer.
type unconfirmed struct{ Tenure }

func (unconfirmed) Served() keyspace.Span                                 { return keyspace.All() }
func (unconfirmed) Confirm(context.Context, func(ownership.Grant, error)) {}

func TestOnlyRevocationsThatCanFinishDelayExpiry(t *testing.T) {
	endings := &stuckEndings{}
	s := New(Env{Tenure: unconfirmed{}, Ctx: t.Context(), Now: time.Now, Endings: endings, Standby: func() bool { return false }})
	for id := int64(testLease + 1); len(s.mu.marked) < maxMarked; id++ {
		s.installLocked(id, &kvdpb.LeaseRecord{Id: id, Ttl: 60})
		s.installLocked(id, &kvdpb.LeaseRecord{Id: id, Ttl: 60, Revoking: true})
	}
	l := s.addLocked(&kvdpb.LeaseRecord{Id: testLease, Ttl: 1}, time.Now())
	s.processDue(time.Now())
	require.False(t, l.ending)
	endings.stuck = true
	s.processDue(time.Now())
	require.True(t, l.ending)
}
