package router

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// zonedWorld creates one shard with some keys, owned by member 1. Member 3 has no replica, and
// shares a zone with the members in near.
func zonedWorld(t *testing.T, near ...uint64) (w *world, gateway *Router) {
	w = newWorld(t, 3)
	w.member(3).without[100] = true
	gateway = w.member(3).router
	gateway.cfg.Near = func(*kvdpb.Descriptor) []uint64 { return near }
	for i := range 2 * copyThreshold {
		put(t, gateway, fmt.Sprintf("k%02d", i), "v")
	}
	return w, gateway
}

// readsNear reports whether member 3 reads a range from member 2's replica. It also checks that the
// response equals the owner's.
func readsNear(t *testing.T, w *world, req *pb.RangeRequest) bool {
	views := func() int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.member(2).views
	}
	before := views()
	want, err := w.member(1).router.Range(t.Context(), req)
	require.NoError(t, err)
	got, err := w.member(3).router.Range(t.Context(), req)
	require.NoError(t, err)
	require.True(t, proto.Equal(want, got), "%v: %v, not %v", req, got, want)
	return views() > before
}

func everyKey() *pb.RangeRequest { return &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")} }

func TestLargeRangesAreReadFromReplicaInSameZone(t *testing.T) {
	w, gateway := zonedWorld(t, 2)
	for name, c := range map[string]struct {
		change func(*pb.RangeRequest)
		near   bool
	}{
		"all":        {func(*pb.RangeRequest) {}, true},
		"page":       {func(r *pb.RangeRequest) { r.Limit = copyThreshold + 1 }, true},
		"descending": {func(r *pb.RangeRequest) { r.SortOrder, r.KeysOnly = pb.RangeRequest_DESCEND, true }, true},
		"older":      {func(r *pb.RangeRequest) { r.Revision = 5 }, true},
		"small":      {func(r *pb.RangeRequest) { r.Limit = copyThreshold }, false},
		"one key":    {func(r *pb.RangeRequest) { r.RangeEnd = nil }, false},
		"count":      {func(r *pb.RangeRequest) { r.CountOnly = true }, false},
		"filtered":   {func(r *pb.RangeRequest) { r.MinModRevision = 9 }, false},
	} {
		req := everyKey()
		c.change(req)
		require.Equal(t, c.near, readsNear(t, w, req), name)
	}
	require.NoError(t, gateway.RangeStream(t.Context(), everyKey(), func(*pb.RangeResponse) error { return nil }))
	require.Zero(t, w.member(1).views, "the owner has streamed keys")

	w, _ = zonedWorld(t, 2, 1)
	require.False(t, readsNear(t, w, everyKey()), "the owner is as near")
}

func TestReadFallsBackToOwnerIfSameZoneReplicaFails(t *testing.T) {
	w, gateway := zonedWorld(t, 2)
	w.member(2).staleCopies = true
	require.True(t, readsNear(t, w, everyKey()))
	require.False(t, readsNear(t, w, everyKey()), "it has just failed")
	gateway.reads.near.failed.Store(uint64(2), time.Now().Add(-2*nearCooldown))
	w.member(3).setDown(2, true)
	require.False(t, readsNear(t, w, everyKey()), "it is not connected")
	w.member(3).setDown(2, false)
	require.True(t, readsNear(t, w, everyKey()))
}

// silentChunks is a stream that blocks until it is closed.
type silentChunks chan struct{}

func (c silentChunks) next(context.Context) ([]*mvccpb.KeyValue, error) {
	<-c
	return nil, context.Canceled
}

func (c silentChunks) close() { close(c) }

func TestReadFromUnresponsiveSameZoneReplicaTimesOut(t *testing.T) {
	_, err := nearChunks{chunks: make(silentChunks), copies: &nearCopies{}, member: 2}.next(t.Context())
	require.ErrorIs(t, err, ErrStaleView)
}
