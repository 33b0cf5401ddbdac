package lessor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/proto/kvdpb"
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
