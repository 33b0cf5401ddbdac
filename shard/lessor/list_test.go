package lessor

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestPagesListEachLiveLeaseOfTheSpanOnceInKeyOrder(t *testing.T) {
	s, r := &Lessor{env: Env{Now: time.Now}}, rand.New(rand.NewPCG(1, 2))
	s.mu.leases = map[int64]*lease{}
	span := keyspace.Span{Start: keyspace.Lease(1 << 60), End: keyspace.Lease(-1 << 60)}
	var want, got []string
	for i := range 3 * maxLeasePage {
		record := &kvdpb.LeaseRecord{Id: int64(r.Uint64()), Revoking: i%10 == 0}
		s.mu.leases[record.Id] = &lease{record: record}
		if key := keyspace.Lease(record.Id); span.Contains(key) && !record.Revoking {
			want = append(want, string(key))
		}
	}
	var after []byte
	for more := true; more; {
		var page []*kvdpb.LeaseInfo
		page, more = s.page(span, after)
		require.Equal(t, more, len(page) == maxLeasePage)
		for _, l := range page {
			after = keyspace.Lease(l.Record.Id)
			got = append(got, string(after))
		}
	}
	slices.Sort(want)
	require.Equal(t, want, got)
}
