package source

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// pacedEtcd is a watch stream that serves all its watches in passes, as etcd does with watches that
// are behind. Requests take effect in order, but late.
type pacedEtcd struct {
	pb.Watch_WatchClient
	rnd *rand.Rand
	// Each pass follows perPass new revisions. Those that are multiples of every have an event.
	revision, perPass, every int64
	// late is the probability that a request misses a pass, and queued the number of passes that
	// run before the client reads their responses.
	late   float64
	queued int
	value  []byte
	// refuses makes the creation of additional watches fail.
	refuses bool

	passes   int
	next     map[int64]int64
	requests []*pb.WatchRequest
	out      []*pb.WatchResponse
}

func (e *pacedEtcd) Send(req *pb.WatchRequest) error {
	e.requests = append(e.requests, req)
	return nil
}

func (e *pacedEtcd) Recv() (*pb.WatchResponse, error) {
	for len(e.out) == 0 {
		for range max(1, e.queued) {
			e.pass()
		}
	}
	resp := e.out[0]
	e.out = e.out[1:]
	return resp, nil
}

func (e *pacedEtcd) respond(resp *pb.WatchResponse) {
	resp.Header = &pb.ResponseHeader{Revision: e.revision}
	e.out = append(e.out, resp)
}

func (e *pacedEtcd) pass() {
	e.passes++
	e.revision += e.perPass
	for ; len(e.requests) > 0 && e.rnd.Float64() >= e.late; e.requests = e.requests[1:] {
		switch create, cancel := e.requests[0].GetCreateRequest(), e.requests[0].GetCancelRequest(); {
		case cancel != nil:
			delete(e.next, cancel.WatchId)
			e.respond(&pb.WatchResponse{WatchId: cancel.WatchId, Canceled: true})
		case e.refuses && create.WatchId > 0:
			e.respond(&pb.WatchResponse{WatchId: -1, Created: true, Canceled: true, CancelReason: "etcdserver: permission denied"})
		default:
			e.next[create.WatchId] = create.StartRevision
			e.respond(&pb.WatchResponse{WatchId: create.WatchId, Created: true})
		}
	}
	ids := slices.Sorted(maps.Keys(e.next))
	e.rnd.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	synced := len(ids) > 0
	for _, id := range ids {
		resp := &pb.WatchResponse{WatchId: id}
		for ; e.next[id] <= e.revision && len(resp.Events) < catchUpRevisions; e.next[id]++ {
			if e.next[id]%e.every == 0 {
				resp.Events = append(resp.Events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Value: e.value, ModRevision: e.next[id]}})
			}
		}
		e.respond(resp) // without events, this is the watch's own progress notification
		synced = synced && e.next[id] > e.revision
	}
	if synced {
		e.respond(&pb.WatchResponse{WatchId: -1})
	}
}

// follow checks that each event up to a revision is delivered once and in order.
func (e *pacedEtcd) follow(t *testing.T, until int64) (*watches, error) {
	e.next = map[int64]int64{}
	w, err := openWatches(e, &pb.WatchCreateRequest{StartRevision: 1})
	require.NoError(t, err)
	place, expected := assembler{limit: partBytes}, e.every
	for place.reached < until {
		resp, err := w.next(place.reached)
		if err != nil {
			return w, err
		}
		batch, err := place.take(resp, true)
		require.NoError(t, err)
		if batch == nil {
			continue
		}
		require.NoError(t, w.spread(resp))
		for _, r := range batch.Revisions {
			if r.Number != expected {
				t.Fatalf("got revision %d instead of %d", r.Number, expected)
			}
			expected += e.every
		}
		require.Less(t, batch.Reached, expected, "a progress notification overtook an event")
	}
	return w, nil
}

func TestWatchesKeepUpWithBusyEtcd(t *testing.T) {
	e := &pacedEtcd{rnd: rand.New(rand.NewPCG(1, 1)), revision: 20_000, perPass: 3000, every: 1}
	_, err := e.follow(t, 50_000)
	require.NoError(t, err)
	require.LessOrEqual(t, e.passes, 12, "the source has reached that revision in pass 10, and one watch would need 50")
}

func TestWatchesDeliverEachRevisionOnceInOrder(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed, 2))
			e := &pacedEtcd{
				rnd: rnd, revision: rnd.Int64N(12_000), perPass: 1 + rnd.Int64N(2500), every: 1 + rnd.Int64N(3),
				late: rnd.Float64() * 0.7, queued: rnd.IntN(4),
			}
			_, err := e.follow(t, 15_000)
			require.NoError(t, err)
		})
	}
}

func TestWatchesReturnToOneWatch(t *testing.T) {
	e := &pacedEtcd{rnd: rand.New(rand.NewPCG(1, 3)), revision: 20_000, perPass: 10, every: 1, late: 0.3}
	w, err := e.follow(t, 21_000)
	require.NoError(t, err)
	require.Positive(t, w.lastID)
	require.Len(t, e.next, 1)
	require.Zero(t, w.earlyBytes)
}

func TestWatchesReadLargeValuesWithOneWatch(t *testing.T) {
	e := &pacedEtcd{rnd: rand.New(rand.NewPCG(1, 4)), revision: 5000, every: 1, value: make([]byte, 40<<10)}
	w, err := e.follow(t, 5000)
	require.NoError(t, err)
	require.Zero(t, w.lastID)
}

// A stream keeps the auth token that it was opened with, so a refusal is not permanent.
func TestRefusedAdditionalWatchReopensTheStream(t *testing.T) {
	e := &pacedEtcd{rnd: rand.New(rand.NewPCG(1, 5)), revision: 5000, every: 1, refuses: true}
	_, err := e.follow(t, 5000)
	require.ErrorIs(t, err, errReopen)
}
