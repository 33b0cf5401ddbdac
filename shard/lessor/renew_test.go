package lessor

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// confirming is the owner of all keys. It calls confirm when it is asked to confirm its ownership.
type confirming struct {
	Tenure
	confirm func() error
}

func (confirming) Serveable([]keyspace.Span) error { return nil }

func (c confirming) Confirmed(context.Context) (ownership.Grant, error) {
	return ownership.Grant{First: 9}, c.confirm()
}

func TestBatchOfKeepAlivesOmitsEveryLeaseThatNeedsAWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, checkpointed := agedLease(t)
		close(s.loaded)
		add := func(id int64, left time.Duration) *lease {
			return s.addLocked(&kvdpb.LeaseRecord{Id: id, Ttl: int64(testTTL.Seconds())}, time.Now().Add(left))
		}
		live, expired, revokedMeanwhile, droppedMeanwhile := add(2, time.Second), add(3, 0), add(4, time.Second), add(5, time.Second)
		add(6, time.Second).checkpointing = true
		s.env.Tenure = confirming{confirm: func() error {
			revokedMeanwhile.record.Revoking = true
			delete(s.mu.leases, droppedMeanwhile.record.Id)
			return nil
		}}
		answer, err := s.renewAll(t.Context(), []int64{1, 2, 3, 4, 5, 6, 7})
		require.NoError(t, err)
		require.EqualValues(t, 9, answer.Revision)
		require.Len(t, answer.Leases, 1)
		require.EqualValues(t, 2, answer.Leases[0].Record.Id)
		require.Equal(t, testTTL, time.Until(live.end))
		require.Equal(t, 10*time.Second, time.Until(checkpointed.end))
		require.Zero(t, time.Until(expired.end))

		deposed := errors.New("deposed")
		s.env.Tenure = confirming{confirm: func() error { return deposed }}
		_, err = s.renewAll(t.Context(), []int64{2})
		require.ErrorIs(t, err, deposed)
	})
}
