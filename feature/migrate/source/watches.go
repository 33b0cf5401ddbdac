package source

import (
	"errors"
	"io"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// catchUpRevisions is how many revisions etcd sends at a time to a watch that is behind.
	catchUpRevisions = 1000
	// maxExtraWatches and extraBytes limit the additional watches of a stream, and the expected
	// size of one response from each.
	maxExtraWatches = 64
	extraBytes      = 32 << 20
)

// errReopen makes Follow replace its stream without a pause.
var errReopen = errors.New("the watch stream must be reopened")

// watches makes the watches of one stream look like a single watch.
//
// Ten times per second, etcd reads the whole backlog while it blocks its writes, and then sends
// only 1,000 revisions to each watch that is behind. One watch therefore never catches up with a
// busy etcd. Additional watches that start further ahead get the rest of the backlog from the same
// read.
//
// # Invariants
//
//  1. A response is returned only after those that precede it. It may repeat some revisions.
//  2. The main watch is the one whose events were returned last. It is never canceled, and its
//     responses are returned first, so a progress notification cannot overtake an event.
//
// etcd's gRPC proxy merges watches of the same keys even if they are behind, and then skips events.
// A caller may therefore use spread only if it notices missing revisions.
type watches struct {
	stream  pb.Watch_WatchClient
	sending sync.Mutex
	// request created the first watch, whose ID is 0.
	request *pb.WatchCreateRequest
	heard   pulse

	main, lastID int64
	// received maps each open watch to the last revision that it has sent.
	received map[int64]int64
	// early holds the responses that wait for earlier revisions, in the order of their arrival.
	early      []earlyResponse
	earlyBytes int
}

type earlyResponse struct {
	*pb.WatchResponse
	// after is the revision that precedes the response.
	after int64
	size  int
}

// openWatches creates the first watch of a stream.
func openWatches(stream pb.Watch_WatchClient, request *pb.WatchCreateRequest) (*watches, error) {
	w := &watches{stream: stream, request: request, received: map[int64]int64{}}
	w.heard.beat()
	return w, w.create(request)
}

// send is safe for concurrent use. If the stream has ended, next returns the reason.
func (w *watches) send(req *pb.WatchRequest) error {
	w.sending.Lock()
	defer w.sending.Unlock()
	if err := w.stream.Send(req); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

func (w *watches) create(req *pb.WatchCreateRequest) error {
	w.received[req.WatchId] = req.StartRevision - 1
	return w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: req}})
}

func (w *watches) cancel(id int64) error {
	delete(w.received, id)
	return w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
}

// next returns the next response, given the last revision that the caller has completely.
func (w *watches) next(reached int64) (*pb.WatchResponse, error) {
	for {
		resp, err := w.receive(reached)
		if err != nil || len(resp.Events) == 0 || resp.WatchId == w.main {
			return resp, err
		}
		switch _, open := w.received[resp.WatchId]; {
		case !open:
		case lastRevision(resp) > reached:
			err = w.cancel(w.main)
			w.main = resp.WatchId
			return resp, err
		default: // the main watch has overtaken this one
			if err := w.cancel(resp.WatchId); err != nil {
				return nil, err
			}
		}
	}
}

// receive returns a response that leaves no gap after reached.
func (w *watches) receive(reached int64) (*pb.WatchResponse, error) {
	for {
		if i := slices.IndexFunc(w.early, func(e earlyResponse) bool { return e.after <= reached }); i >= 0 {
			found := w.early[i]
			w.early, w.earlyBytes = slices.Delete(w.early, i, i+1), w.earlyBytes-found.size
			return found.WatchResponse, nil
		}
		resp, err := w.stream.Recv()
		if err != nil {
			return nil, err
		}
		w.heard.beat()
		after, open := w.received[resp.WatchId]
		if open && len(resp.Events) > 0 {
			w.received[resp.WatchId] = lastRevision(resp)
		}
		switch {
		case resp.Created && resp.Canceled && w.lastID > 0:
			return nil, errReopen // for example, the stream's auth token has expired
		case resp.WatchId == w.main || resp.WatchId < 0:
			return resp, nil
		case resp.Canceled:
			delete(w.received, resp.WatchId) // the main watch reports what matters
		case open && len(resp.Events) > 0:
			size := proto.Size(resp)
			if w.earlyBytes += size; w.earlyBytes > 2*extraBytes {
				return nil, errReopen
			}
			w.early = append(w.early, earlyResponse{resp, after, size})
		}
	}
}

// spread creates additional watches if a full response of the only watch has left a backlog.
func (w *watches) spread(resp *pb.WatchResponse) error {
	if w.request.Fragment || len(w.received) > 1 || len(resp.Events) < catchUpRevisions {
		return nil
	}
	last := lastRevision(resp)
	for i := range min((resp.Header.GetRevision()-last-1)/catchUpRevisions, int64(extraBytes/proto.Size(resp)), maxExtraWatches) {
		w.lastID++
		req := proto.CloneOf(w.request)
		req.WatchId, req.StartRevision = w.lastID, last+(i+1)*catchUpRevisions+1
		if err := w.create(req); err != nil {
			return err
		}
	}
	return nil
}

func lastRevision(resp *pb.WatchResponse) int64 {
	return resp.Events[len(resp.Events)-1].Kv.ModRevision
}
