package router

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/shard"
)

// The gateway cannot see how many keys a compare reads on another member, so the owner paces it.
func TestOwnerPacesForwardedScans(t *testing.T) {
	w := newWorld(t, 2)
	rate := bulk.NewRate(func() {})
	bucket := rate.Bucket()
	w.members[0].router.cfg.Bulk = bucket
	attempts := make(chan error, 4)
	skipped := 0
	w.shards[100].fail = func(_ uint64, req *shard.Request) error {
		reading := room.Read(req.Ctx)
		err := reading.Skip(1, skipped)
		attempts <- err
		return err
	}
	compare := func() error {
		txn := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a"), RangeEnd: []byte("z"), TargetUnion: &pb.Compare_Version{}}}}
		_, err := w.members[1].router.Do(t.Context(), txn, nil)
		return err
	}

	skipped = 48 << 20
	require.NoError(t, compare())
	require.NoError(t, <-attempts)
	require.True(t, rate.Adjust(true, true), "the scan was charged")
	release, err := bucket.Turn(t.Context())
	require.NoError(t, err)

	skipped = 100
	require.NoError(t, compare(), "a small request needs no turn")
	require.NoError(t, <-attempts)

	skipped = 2 * bulk.LargeRead
	result := make(chan error)
	go func() { result <- compare() }()
	require.True(t, room.Limited(<-attempts))
	require.Empty(t, attempts, "it waits for its turn")
	release()
	require.NoError(t, <-result)
	require.NoError(t, <-attempts)
}
