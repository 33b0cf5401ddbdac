package lessor

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

func TestLeasesRespectTenantMemoryBudget(t *testing.T) {
	budget := memlimit.NewPools(1 << 20).Open() // the minimum: 1 MiB for leases
	s := New(Env{Memory: budget, Now: time.Now})
	var id int64
	for s.admit() == nil {
		id++
		s.installLocked(id, &kvdpb.LeaseRecord{Id: id, Ttl: 60})
		s.syncMemory()
	}
	require.EqualValues(t, 1<<20/leaseBytes, id)
	s.installLocked(id, nil)
	s.syncMemory()
	require.NoError(t, s.admit(), "a revoked lease frees its memory")
	require.NoError(t, New(Env{}).admit(), "the host cluster has no budget")
}

// standbyOwner is an owner whose latches are free, at auth version 0.
type standbyOwner struct{ plainErrors }

func (standbyOwner) Exclude(context.Context, keyspace.Span) (func(), error) { return func() {}, nil }
func (standbyOwner) Confirmed(context.Context) (ownership.Grant, error) {
	return ownership.Grant{}, nil
}

func TestImportedLeasesRespectTenantMemoryBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		budget := memlimit.NewPools(1 << 20).Open()
		budget.Sessions.Add(1 << 20)
		s := New(Env{Ctx: t.Context(), Now: time.Now, Records: slowLog{}, Tenure: standbyOwner{}, Memory: budget})
		take := func(c *kvdpb.LeaseTake) error {
			done := make(chan error, 1)
			go func() { done <- s.take(t.Context(), c) }()
			synctest.Wait()
			s.commitNext()
			return <-done
		}
		require.ErrorIs(t, take(&kvdpb.LeaseTake{Id: 1, Ttl: 60}), memlimit.ErrExhausted)
		require.NoError(t, take(&kvdpb.LeaseTake{Id: 1, Ttl: 60, Exempt: true}))
		require.NoError(t, take(&kvdpb.LeaseTake{Id: 1, Ttl: 90}), "the lease exists")
		require.NoError(t, take(&kvdpb.LeaseTake{Id: 1}))
	})
}
