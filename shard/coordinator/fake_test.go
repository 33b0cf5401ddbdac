package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
)

const (
	// All times are virtual. Each step takes one roundTrip.
	roundTrip = time.Millisecond
	timeout   = 7 * time.Second
	// base is the revision at which a cluster starts.
	base = 10
)

// deliveryError is an error of the given class.
type deliveryError Delivery

func (e deliveryError) Error() string { return fmt.Sprintf("delivery error %d", int(e)) }

// step is a request to an owner. kind is the name of its field in PartRequest.
type step struct {
	*kvdpb.PartRequest
	owner
	ctx  context.Context
	kind string
}

type handler func(step) (*kvdpb.PartReply, error)

// hold identifies a reservation or a set of latches.
type hold struct {
	shard uint64
	txn   string
}

// cluster is a fake Cluster and sequencer. The first byte of a key is the ID of its shard. The
// coordinator is on member 1, and the owners are on member 2 unless a test moves them.
type cluster struct {
	ownership.Sequencer
	t         *testing.T
	c         *Coordinator
	stop      context.CancelFunc
	localOnly bool
	owners    [256]atomic.Uint64
	revision  atomic.Int64

	mu       sync.Mutex
	handlers map[string]handler
	steps    []step
	held     map[hold][]command.Txn
	keys     storedKeys
}

// withCluster runs a test, and checks that the coordinator leaves nothing behind.
func withCluster(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer time.Sleep(time.Minute)
		defer stop()
		f := &cluster{t: t, stop: stop, handlers: map[string]handler{}, held: map[hold][]command.Txn{}}
		f.revision.Store(base)
		f.c = New(Config{Ctx: ctx, Member: 1, Cluster: f, Sequencer: f, Timeout: timeout})
		test(t, f)
		sleep(time.Minute)
		f.c.mu.Lock()
		defer f.c.mu.Unlock()
		assert.Zero(t, f.c.mu.admitted)
		assert.Zero(t, f.c.mu.admittedBytes)
		assert.Empty(t, f.c.mu.busy)
		assert.Empty(t, f.c.pending.counts)
		assert.Zero(t, f.c.pending.total.Load())
		assert.False(t, f.c.mu.latching || f.c.mu.ticking || f.c.mu.dispatching)
		assert.Empty(t, f.held)
	})
}

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// on replaces a shard's handler for some kinds of step. A nil handler restores the default.
func (f *cluster) on(shard uint64, h handler, kinds ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, kind := range kinds {
		f.handlers[fmt.Sprint(shard, kind)] = h
	}
}

func hang(s step) (*kvdpb.PartReply, error) {
	<-s.ctx.Done()
	return nil, s.ctx.Err()
}

func failWith(d Delivery) handler {
	return func(step) (*kvdpb.PartReply, error) { return nil, deliveryError(d) }
}

func replyWith(r *kvdpb.PartReply) handler {
	return func(step) (*kvdpb.PartReply, error) { return r, nil }
}

// inTurn uses each handler once, and then repeats the last one.
func inTurn(handlers ...handler) handler {
	var calls atomic.Int64
	return func(s step) (*kvdpb.PartReply, error) { return handlers[min(int(calls.Add(1)), len(handlers))-1](s) }
}

func (f *cluster) after(d time.Duration) handler {
	return func(s step) (*kvdpb.PartReply, error) {
		time.Sleep(d)
		return f.execute(s)
	}
}

// withStatus handles Acquire, and reports status for the transactions that hold no latches.
func (f *cluster) withStatus(status kvdpb.GroupTxnReply_Status) handler {
	return func(s step) (*kvdpb.PartReply, error) {
		reply, err := f.execute(s)
		for i, txn := range s.GetAcquire().Txns {
			if txn.LatchedBy == nil {
				reply.Txns[i].Status = status
			}
		}
		return reply, err
	}
}

// received returns the steps of one kind that have reached a shard.
func (f *cluster) received(shard uint64, kind string) []step {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.steps), func(s step) bool { return s.shard != shard || s.kind != kind })
}

func (f *cluster) groupSizes(shard uint64) (sizes []int) {
	for _, s := range f.received(shard, "acquire") {
		sizes = append(sizes, len(s.GetAcquire().Txns))
	}
	return sizes
}

func firstKey(shard uint64) []byte { return keyspace.User([]byte{byte(shard)}) }

func (f *cluster) Lookup(key []byte) *kvdpb.Descriptor {
	user, _ := keyspace.UserKey(key)
	shard := uint64(user[0])
	return &kvdpb.Descriptor{Shard: shard, Start: firstKey(shard), End: firstKey(shard + 1)}
}

func (f *cluster) Owner(shard uint64) uint64 { return cmp.Or(f.owners[shard].Load(), 2) }
func (f *cluster) MayUseRemote() bool        { return !f.localOnly }

func (f *cluster) Delivery(err error) Delivery {
	var d deliveryError
	if errors.As(err, &d) {
		return Delivery(d)
	}
	return Unknown
}

func (f *cluster) Send(ctx context.Context, member, shard uint64, m *kvdpb.PartRequest, done func(*kvdpb.PartReply, error)) {
	go func() { done(f.deliver(ctx, owner{member, shard}, m)) }()
}

func (f *cluster) Call(ctx context.Context, key []byte, m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	shard := f.Lookup(key).Shard
	return f.deliver(ctx, owner{f.Owner(shard), shard}, m)
}

func (f *cluster) deliver(ctx context.Context, to owner, m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	delay := roundTrip
	if m.GetDecide() != nil {
		delay /= 2 // links are ordered, so the decision precedes the next group
	}
	if m.GetScan() != nil || m.GetExtend() != nil {
		delay = time.Microsecond // only local owners get these steps
	}
	if !timeutil.Sleep(ctx, delay) {
		return nil, ctx.Err()
	}
	r := m.ProtoReflect()
	s := step{m, to, ctx, string(r.WhichOneof(r.Descriptor().Oneofs().ByName("step")).Name())}
	f.mu.Lock()
	f.steps = append(f.steps, s)
	h := f.handlers[fmt.Sprint(s.shard, s.kind)]
	f.mu.Unlock()
	if h == nil {
		h = f.execute
	}
	return h(s)
}

// execute is the handler of a healthy owner.
func (f *cluster) execute(s step) (*kvdpb.PartReply, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	id, reply := hold{s.shard, string(s.Txn)}, &kvdpb.PartReply{Epoch: 1, FirstKey: firstKey(s.shard)}
	switch s.kind {
	case "scan":
		scan := s.GetScan()
		reply.Values = f.readLocked([]*kvdpb.KeyAccess{{Start: scan.Start, End: scan.End, Values: !scan.KeysOnly}})
		reply.Count = int64(len(reply.Values))
		if scan.Descending {
			slices.Reverse(reply.Values)
		}
		reply.Values = reply.Values[:min(cmp.Or(scan.Limit, reply.Count), reply.Count)]
	case "acquire", "extend", "latch":
		f.held[id] = nil
		for _, txn := range slices.Concat(s.GetAcquire().GetTxns(), s.GetExtend().GetTxns()) {
			keys, local := txn.Keys, s.member == f.c.cfg.Member
			if local {
				keys = headsOf(keys)
			}
			reply.Txns = append(reply.Txns, &kvdpb.GroupTxnReply{Values: f.readLocked(keys), HeadsOnly: local})
		}
	case "stage":
		assert.Contains(f.t, f.held, id, "a part needs a reservation")
		var batch command.Batch
		if data := s.GetStage().Writes.Batch; data != nil {
			assert.NoError(f.t, batch.Decode(data))
		}
		f.held[id], reply.Outcome = batch.Txns, kvdpb.PartReply_STAGED
	case "decide", "release", "confirm":
		if s.GetDecide().GetRevision() != 0 {
			for _, txn := range f.held[id] {
				f.keys = apply(f.keys, txn.Revision, txn.Effects)
			}
		}
		delete(f.held, id)
	}
	return reply, nil
}

func headsOf(keys []*kvdpb.KeyAccess) (heads []*kvdpb.KeyAccess) {
	for _, k := range keys {
		if (keyspace.Span{Start: k.Start, End: k.End}).IsKey() {
			heads = append(heads, &kvdpb.KeyAccess{Start: k.Start, End: k.End})
		}
	}
	return heads
}

func (f *cluster) readLocked(keys []*kvdpb.KeyAccess) (values []*kvdpb.PartValue) {
	for _, k := range keys {
		for _, v := range f.keys.within(keyspace.Span{Start: k.Start, End: k.End}) {
			if !k.Values {
				v = &kvdpb.PartValue{Key: v.Key, Create: v.Create, Mod: v.Mod, Version: v.Version, Lease: v.Lease}
			}
			values = append(values, v)
		}
	}
	return values
}

func apply(keys storedKeys, revision int64, effects []mvcc.Effect) storedKeys {
	for _, e := range effects {
		keys = slices.DeleteFunc(keys, func(v *kvdpb.PartValue) bool { return bytes.Equal(v.Key, e.Key) })
		if i, _ := keys.search(e.Key); !e.Tombstone {
			keys = slices.Insert(keys, i, &kvdpb.PartValue{
				Key: e.Key, Value: e.Value, Create: cmp.Or(e.Create, revision), Mod: revision, Version: e.Version, Lease: e.Lease,
			})
		}
	}
	return keys
}

func (f *cluster) Allocate(_ context.Context, n int, auth uint64) (ownership.Grant, error) {
	if auth != 0 && auth != ownership.AuthExempt {
		return ownership.Grant{}, ownership.ErrOldAuth
	}
	return ownership.Grant{First: f.revision.Add(int64(n)) - int64(n) + 1}, nil
}

func (f *cluster) Current(context.Context) (ownership.Grant, error) {
	return ownership.Grant{First: f.revision.Load()}, nil
}

func (f *cluster) TryCurrent() (ownership.Grant, bool) {
	return ownership.Grant{First: f.revision.Load()}, true
}

// result is what a client gets.
type result struct {
	response *pb.TxnResponse
	revision int64
	err      error
	took     time.Duration
}

// client completes r. A second response panics.
func client(r *Request) <-chan result {
	results, began := make(chan result, 1), time.Now()
	if r.Ctx == nil {
		r.Ctx = context.Background()
	}
	r.Done = func(response *pb.TxnResponse, revision int64, err error) {
		results <- result{response, revision, err, time.Since(began)}
		close(results)
	}
	return results
}

// submitAs returns once the transaction is in a group or has to wait.
func (f *cluster) submitAs(r Request, req *pb.TxnRequest) <-chan result {
	results := client(&r)
	f.c.Submit(r, req)
	synctest.Wait()
	return results
}

func (f *cluster) submit(req *pb.TxnRequest) <-chan result { return f.submitAs(Request{}, req) }

// submitEvaluated puts keys of different shards, under the latches "latches".
func (f *cluster) submitEvaluated(keys ...string) <-chan result {
	var parts []Evaluated
	for i, k := range keys {
		key := keyspace.User([]byte(k))
		parts = append(parts, Evaluated{keyspace.Key(key), []mvcc.Effect{{Key: key, Version: 1}}, []int64{int64(i)}})
	}
	var r Request
	results := client(&r)
	f.c.SubmitEvaluated(r, []byte("latches"), parts)
	synctest.Wait()
	return results
}

func succeeds(t *testing.T, results <-chan result) result {
	t.Helper()
	r := <-results
	require.NoError(t, r.err)
	return r
}

func puts(keys ...string) *pb.TxnRequest {
	req := &pb.TxnRequest{}
	for _, key := range keys {
		req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
	}
	return req
}

// failingCompare returns a transaction in shards a and b that has no effects.
func failingCompare() *pb.TxnRequest {
	req := puts("a", "b")
	req.Compare = []*pb.Compare{{Key: []byte("absent"), Result: pb.Compare_GREATER}}
	return req
}
