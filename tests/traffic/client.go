package traffic

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
)

const (
	// Keys is the number of keys that the clients use. All of these keys are between Begin and End.
	Keys       = 40
	Begin, End = "k", "l"
	// Timeout is how long a client waits for a response.
	Timeout = 3 * time.Second
)

// Key returns the i-th key.
func Key(i int) string { return fmt.Sprintf("%s%02d", Begin, i) }

// Traffic is the state that the clients of a run share.
type Traffic struct {
	Recorder *history.Recorder
	// oneShard is set when the server rejects cross-shard transactions. Clients then use one key
	// per transaction.
	oneShard atomic.Bool
	seen     atomic.Int64
	values   atomic.Int64
	// active lets [Traffic.Hold] pause the clients. [Client.Work] read-locks it during each
	// request, and Hold write-locks it.
	active sync.RWMutex
}

// New returns the shared state for a run that starts now.
func New() *Traffic { return &Traffic{Recorder: history.NewRecorder()} }

// now returns the time on the recorder's clock.
func (t *Traffic) now() time.Duration { return time.Duration(t.Recorder.Now()) }

// Seen returns the highest revision in any response.
func (t *Traffic) Seen() int64 { return t.seen.Load() }

// OneShard reports whether the server rejected cross-shard transactions.
func (t *Traffic) OneShard() bool { return t.oneShard.Load() }

// Hold waits for the requests that Client.Work has in flight, and blocks new ones until release is
// called.
func (t *Traffic) Hold() (release func()) {
	t.active.Lock()
	return t.active.Unlock
}

// Client sends one request at a time over one connection.
type Client struct {
	ID int
	// Member is the name of the member that the client is connected to, as it appears in the
	// recorded history.
	Member string
	KV     pb.KVClient
	Rand   *rand.Rand

	t     *Traffic
	known map[string]*mvccpb.KeyValue
}

// Client creates a client whose requests are determined by rng.
func (t *Traffic) Client(id int, member string, cli *clientv3.Client, rng *rand.Rand) *Client {
	return &Client{ID: id, Member: member, KV: clientv3.RetryKVClient(cli), Rand: rng, t: t, known: map[string]*mvccpb.KeyValue{}}
}

// Work sends random requests, one at a time, until stop is closed. pace is the interval between
// requests, which keeps the recorded history small enough to check.
func (c *Client) Work(stop <-chan struct{}, pace time.Duration) {
	tick := time.NewTicker(pace)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
		}
		c.t.active.RLock()
		_, _ = c.Do(context.Background(), c.request())
		c.t.active.RUnlock()
	}
}

// Do sends a request and remembers the keys in its response.
func (c *Client) Do(ctx context.Context, req history.Request) (*history.Operation, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	op, err := c.t.Recorder.Do(ctx, c.KV, c.ID, c.Member, req)
	if history.IsUnimplemented(err) {
		c.t.oneShard.Store(true)
	}
	if err != nil {
		return op, fmt.Errorf("%s through %s: %w", op, c.Member, err)
	}
	if r := op.Response.Range; r != nil {
		for _, kv := range r.Kvs {
			c.known[string(kv.Key)] = kv
		}
	}
	rev := op.Revision()
	for old := c.t.seen.Load(); rev > old && !c.t.seen.CompareAndSwap(old, rev); old = c.t.seen.Load() {
	}
	return op, nil
}

// Value returns a unique value.
func (c *Client) Value() []byte { return fmt.Appendf(nil, "c%d-%d", c.ID, c.t.values.Add(1)) }

// Key returns a random key.
func (c *Client) Key() []byte { return []byte(Key(c.Rand.IntN(Keys))) }

// span returns a random range of key indexes, which is usually short.
func (c *Client) span() (from, to int) {
	n := 2 + c.Rand.IntN(6)
	if c.Rand.IntN(5) == 0 {
		n = 2 + c.Rand.IntN(Keys)
	}
	from = c.Rand.IntN(Keys)
	return from, min(from+n, Keys)
}

// request generates the next request.
func (c *Client) request() history.Request {
	switch n := c.Rand.IntN(100); {
	case n < 20:
		return history.Request{Range: &pb.RangeRequest{Key: c.Key()}}
	case n < 32:
		return history.Request{Range: c.rangeRequest()}
	case n < 40:
		r := c.rangeRequest()
		r.Serializable = true
		return history.Request{Range: r}
	case n < 46:
		r := c.rangeRequest()
		// Read a recent revision, or occasionally a future one.
		r.Revision = max(1, c.t.seen.Load()+2-c.Rand.Int64N(60)*c.Rand.Int64N(4))
		return history.Request{Range: r}
	case n < 66:
		return history.Request{Put: c.Put(c.Key())}
	case n < 72:
		return history.Request{Delete: &pb.DeleteRangeRequest{Key: c.Key(), PrevKv: c.Rand.IntN(2) == 0}}
	case n < 74 && !c.t.oneShard.Load():
		from, to := c.span()
		return history.Request{Delete: &pb.DeleteRangeRequest{Key: []byte(Key(from)), RangeEnd: []byte(Key(to)), PrevKv: c.Rand.IntN(2) == 0}}
	case n < 84:
		return history.Request{Txn: c.swap()}
	}
	return history.Request{Txn: c.txn(2)}
}

// Put returns a request that puts a unique value.
func (c *Client) Put(key []byte) *pb.PutRequest {
	return &pb.PutRequest{Key: key, Value: c.Value(), PrevKv: c.Rand.IntN(2) == 0}
}

func (c *Client) rangeRequest() *pb.RangeRequest {
	from, to := c.span()
	r := &pb.RangeRequest{Key: []byte(Key(from)), RangeEnd: []byte(Key(to))}
	switch c.Rand.IntN(6) {
	case 0:
		r.Limit = 1 + c.Rand.Int64N(5)
	case 1:
		r.CountOnly = true
	case 2:
		r.KeysOnly = true
	case 3:
		r.SortOrder, r.SortTarget = pb.RangeRequest_DESCEND, pb.RangeRequest_MOD
		r.Limit = c.Rand.Int64N(4)
	}
	return r
}

// swap generates a compare-and-swap based on the client's last view of a key, or a create if the
// client has not seen the key.
func (c *Client) swap() *pb.TxnRequest {
	key := c.Key()
	compare := &pb.Compare{Key: key, Target: pb.Compare_CREATE, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_CreateRevision{}}
	if kv := c.known[string(key)]; kv != nil {
		compare = &pb.Compare{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_ModRevision{ModRevision: kv.ModRevision}}
	}
	get := history.Part(history.Request{Range: &pb.RangeRequest{Key: key}})
	return &pb.TxnRequest{
		Compare: []*pb.Compare{compare},
		Success: []*pb.RequestOp{history.Part(history.Request{Put: c.Put(key)}), get},
		Failure: []*pb.RequestOp{get},
	}
}

// txn generates a transaction over several keys, or over a single key if the server rejects
// cross-shard transactions.
func (c *Client) txn(depth int) *pb.TxnRequest {
	t := &txnMaker{Client: c}
	if c.t.oneShard.Load() {
		key := c.Rand.IntN(Keys)
		t.free = []int{key}
		t.readable = func() (int, int) { return key, key + 1 }
	} else {
		t.free = c.Rand.Perm(Keys)[:8]
		t.readable = c.span
		if c.Rand.IntN(3) == 0 {
			from, to := c.span()
			t.wide = &pb.DeleteRangeRequest{Key: []byte(Key(from)), RangeEnd: []byte(Key(to)), PrevKv: true}
			t.free = slices.DeleteFunc(t.free, func(k int) bool { return from <= k && k < to })
		}
	}
	return t.make(depth)
}

// txnMaker generates transactions that etcd accepts. No key is written twice, whichever branches of
// the transaction are taken.
type txnMaker struct {
	*Client
	free     []int                  // keys that the transaction has not written yet
	wide     *pb.DeleteRangeRequest // a range delete to use at most once; its range has no key of free
	readable func() (from, to int)
}

func (t *txnMaker) make(depth int) *pb.TxnRequest {
	out := &pb.TxnRequest{}
	for range t.Rand.IntN(3) {
		out.Compare = append(out.Compare, t.compare())
	}
	readOnly := t.Rand.IntN(5) == 0
	branch := func() (ops []*pb.RequestOp) {
		for range 1 + t.Rand.IntN(4) {
			ops = append(ops, t.part(depth, readOnly))
		}
		return ops
	}
	out.Success, out.Failure = branch(), branch()
	return out
}

func (t *txnMaker) part(depth int, readOnly bool) *pb.RequestOp {
	from, to := t.readable()
	read := history.Request{Range: &pb.RangeRequest{Key: []byte(Key(from)), RangeEnd: []byte(Key(to))}}
	n := t.Rand.IntN(10)
	switch {
	case n < 2 && depth > 0:
		return history.Part(history.Request{Txn: t.make(depth - 1)})
	case n == 9 && t.wide != nil && !readOnly:
		wide := t.wide
		t.wide = nil
		return history.Part(history.Request{Delete: wide})
	case readOnly || n < 4 || len(t.free) == 0:
		return history.Part(read)
	}
	key := t.free[0]
	t.free = t.free[1:]
	if n < 8 {
		return history.Part(history.Request{Put: t.Put([]byte(Key(key)))})
	}
	return history.Part(history.Request{Delete: &pb.DeleteRangeRequest{Key: []byte(Key(key))}})
}

func (t *txnMaker) compare() *pb.Compare {
	from, to := t.readable()
	key := Key(from)
	if kv := t.known[key]; kv != nil && t.Rand.IntN(2) == 0 {
		return &pb.Compare{Key: []byte(key), Target: pb.Compare_VALUE, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_Value{Value: kv.Value}}
	}
	c := &pb.Compare{Key: []byte(key), Target: pb.Compare_VERSION, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{Version: t.Rand.Int64N(3)}}
	if t.Rand.IntN(3) == 0 {
		// Compare a range: all its keys must be older than a recent revision.
		c = &pb.Compare{Key: []byte(key), RangeEnd: []byte(Key(to)), Target: pb.Compare_MOD, Result: pb.Compare_LESS,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: t.t.seen.Load() - t.Rand.Int64N(20)}}
	}
	return c
}

// Burst returns a put of a unique value to one of five fixed keys, for tests that send a burst of
// writes.
func (c *Client) Burst() history.Request {
	return history.Request{Put: &pb.PutRequest{Key: []byte(Key(7 * c.Rand.IntN(Keys/7))), Value: c.Value()}}
}
