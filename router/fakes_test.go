package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// requireStatus compares the gRPC codes and messages of two errors. The error values themselves can
// differ in protobuf's internal caches.
func requireStatus(t testing.TB, want, got error) {
	t.Helper()
	require.Error(t, got)
	require.Equal(t, status.Code(want), status.Code(got), "%v", got)
	require.Equal(t, status.Convert(want).Message(), status.Convert(got).Message())
}

// world is a fake cluster without Raft. All replicas share one store, and each member has a real
// router on an in-memory mesh.
type world struct {
	t       testing.TB
	log     *zap.Logger
	members []*fakeMember

	mu      sync.Mutex
	rev     int64
	compact int64
	// oldest is the oldest revision that replicas keep, or 0 if that equals compact.
	oldest int64
	index  uint64
	epoch  uint64
	writes int
	// resolves counts the queries for resolved revisions.
	resolves atomic.Int64
	reads    map[string]int
	keys     map[string][]keyVersion
	shards   map[uint64]*fakeShard
	version  uint64
	current  *clusterstate.Map
}

type keyVersion struct {
	kv   *mvccpb.KeyValue
	tomb bool
}

type fakeShard struct {
	desc  *kvdpb.Descriptor
	owner uint64
	epoch uint64
	// fail, if set, is called before each request, and can reject it with an error.
	fail func(member uint64, req *shard.Request) error
	// hold, if set, makes the owner block requests until the channel is closed.
	hold chan struct{}
	// ignoreCancel makes a request that is blocked on hold execute even if its context is canceled.
	ignoreCancel bool
	// instant, if set, is the immediate reply to every request.
	instant *shard.Reply
	// lease, if set, handles lease calls.
	lease func(ctx context.Context, member uint64, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error)
	// part, if set, handles the steps of cross-shard transactions.
	part func(*kvdpb.PartRequest) (*kvdpb.PartReply, error)
}

type fakeMember struct {
	w      *world
	id     uint64
	router *Router
	// lagging, if set, is a stale range map that this member sees instead of the current one.
	lagging *clusterstate.Map
	// without holds the shards that have no replica on this member.
	without map[uint64]bool
	// staleCopies makes every call of View on this member's replicas fail with ErrStaleView.
	staleCopies bool
	// appliedRevision, if set, is the revision that this member's replicas report as their newest.
	appliedRevision int64
	// closesAt makes the nth View fail as if its replica had closed during the read. 0 disables it.
	closesAt int
	views    int
	server   *grpc.Server
	listener *bufconn.Listener
	conns    map[uint64]*grpc.ClientConn

	link struct {
		sync.Mutex
		// failure, if set, is the result of every send.
		failure error
		// down holds the members to which sends fail.
		down map[uint64]bool
		// lose, if set, selects frames to drop. Dropping a frame breaks the connection.
		lose func(to uint64, frame []byte) bool
		// keep, if set, intercepts frames to delay or drop them without breaking the connection.
		keep  func(to uint64, frame []byte) bool
		queue chan func()
	}
	done chan struct{}
	wg   sync.WaitGroup
}

// newWorld creates a cluster of n members whose key space is split into shards at cuts.
func newWorld(t testing.TB, n int, cuts ...string) *world {
	return newWorldWith(t, n, func(*Config) {}, cuts...)
}

// newWorldWith is like newWorld, and lets configure change each router's configuration.
func newWorldWith(t testing.TB, n int, configure func(*Config), cuts ...string) *world {
	w := &world{t: t, log: zap.NewNop(), rev: 1, index: 10, epoch: 1, keys: make(map[string][]keyVersion),
		shards: make(map[uint64]*fakeShard), reads: make(map[string]int)}
	if testing.Verbose() {
		w.log = zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))
	}
	start := keyspace.Min()
	for i := 0; i <= len(cuts); i++ {
		end := keyspace.Max()
		if i < len(cuts) {
			end = keyspace.User([]byte(cuts[i]))
		}
		w.addShard(uint64(100+i), start, end, 1, uint64(i%n)+1, n)
		start = end
	}
	w.publish()
	for i := range n {
		w.members = append(w.members, w.newMember(uint64(i+1), configure))
	}
	t.Cleanup(w.close)
	return w
}

func (w *world) addShard(id uint64, start, end []byte, generation, owner uint64, n int) *fakeShard {
	d := &kvdpb.Descriptor{Shard: id, Start: start, End: end, Generation: generation}
	for m := range n {
		d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: uint64(m + 1), Replica: uint64(m + 1)})
	}
	s := &fakeShard{desc: d, owner: owner, epoch: w.epoch}
	w.shards[id] = s
	return s
}

// publish builds a range map from the current shards and notifies all routers.
func (w *world) publish() {
	w.mu.Lock()
	w.version++
	live := make(map[uint64]*kvdpb.Descriptor)
	for id, s := range w.shards {
		live[id] = s.desc
	}
	w.current = clusterstate.NewMap(w.version, live)
	w.mu.Unlock()
	for _, m := range w.members {
		m.router.MapChanged()
	}
}

// noVotes confirms no request on arrival.
type noVotes struct{ Votes }

func (noVotes) Vote() uint64                      { return 0 }
func (noVotes) AwaitVotes(context.Context) uint64 { return 0 }

func (w *world) newMember(id uint64, configure func(*Config)) *fakeMember {
	m := &fakeMember{w: w, id: id, without: make(map[uint64]bool), done: make(chan struct{}), conns: make(map[uint64]*grpc.ClientConn)}
	m.link.down = make(map[uint64]bool)
	m.link.queue = make(chan func(), 1<<12)
	cfg := Config{
		Member: id, Replicas: m, Placement: m, Votes: noVotes{}, Mesh: m, Connected: m.connected,
		Logger: w.log, RequestTimeout: time.Minute, ResolveInterval: -1, Oldest: w.held,
		Sequencer:        struct{ ownership.Sequencer }{},
		SequencerMember:  func() uint64 { return 0 },
		SequencerClaimed: func(uint64, uint64) {},
		RequestConn:      func(member uint64) (grpc.ClientConnInterface, error) { return m.router.cfg.Mesh.Conn(member) },
		Level:            func() version.Level { return version.Newest },
		AuthOff:          func() bool { return true },
		Quarantined:      func(uint64) bool { return false },
		Near:             func(*kvdpb.Descriptor) []uint64 { return nil },
		Members:          func() []*kvdpb.Member { return nil },
		NoCapacity:       func() string { return "" },
		Compacted:        func() int64 { return 0 },
		CompactedBefore:  func(revision int64) int64 { return revision },
		Forget:           func(context.Context, int64) error { return nil },
		Reclaim:          func(context.Context) error { return nil },
		Standby:          func() bool { return false },
		OwnerLearned:     func(uint64) {},
		Superseded:       func(*kvdpb.AnnouncedClaim) {},
	}
	cfg.Report = func(context.Context, uint64, *kvdpb.SectionsRequest) (*kvdpb.Sections, error) {
		return &kvdpb.Sections{}, nil
	}
	configure(&cfg)
	m.router = New(cfg)
	m.listener = bufconn.Listen(1 << 20)
	m.server = grpc.NewServer()
	m.router.Register(m.server)
	m.wg.Add(2)
	go func() {
		defer m.wg.Done()
		_ = m.server.Serve(m.listener)
	}()
	go func() {
		defer m.wg.Done()
		for {
			select {
			case f := <-m.link.queue:
				f()
			case <-m.done:
				return
			}
		}
	}()
	return m
}

func (w *world) close() {
	for _, m := range w.members {
		m.router.Close()
		for _, c := range m.conns {
			_ = c.Close()
		}
	}
	for _, m := range w.members {
		m.server.Stop()
		close(m.done)
		m.wg.Wait()
	}
}

// heldLocked returns the oldest revision that replicas can serve.
func (w *world) heldLocked() int64 {
	if w.oldest > 0 {
		return w.oldest
	}
	return w.compact
}

func (w *world) held() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.heldLocked()
}

func (w *world) member(id uint64) *fakeMember { return w.members[id-1] }

// deliver runs f on the reader goroutine of a member.
func (m *fakeMember) deliver(f func()) {
	select {
	case m.link.queue <- f:
	case <-m.done:
	}
}

// Send implements Mesh.
func (m *fakeMember) Send(to uint64, _ peer.Channel, frame []byte) error {
	m.link.Lock()
	down, lose, keep, failure := m.link.down[to], m.link.lose, m.link.keep, m.link.failure
	m.link.Unlock()
	if failure != nil {
		return failure
	}
	if down {
		return peer.ErrNotConnected
	}
	frame = bytes.Clone(frame)
	other := m.w.member(to)
	if keep != nil && keep(to, frame) {
		return nil
	}
	if lose != nil && lose(to, frame) {
		m.deliver(func() { m.router.PeerDown(to, peer.ChannelRequest) })
		return nil
	}
	other.deliver(func() { other.router.HandleFrame(m.id, frame) })
	return nil
}

func (m *fakeMember) failSends(err error) {
	m.link.Lock()
	defer m.link.Unlock()
	m.link.failure = err
}

func (m *fakeMember) connected(to uint64) bool {
	m.link.Lock()
	defer m.link.Unlock()
	return !m.link.down[to]
}

// WaitConnected implements Mesh.
func (m *fakeMember) WaitConnected(ctx context.Context, to uint64, _ peer.Channel) error {
	for {
		m.link.Lock()
		down := m.link.down[to]
		m.link.Unlock()
		if !down {
			return nil
		}
		if !timeutil.Sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
}

// Conn implements Mesh.
func (m *fakeMember) Conn(to uint64) (*grpc.ClientConn, error) {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	if c := m.conns[to]; c != nil {
		return c, nil
	}
	l := m.w.members[to-1].listener
	c, err := grpc.NewClient("passthrough:///x", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err == nil {
		m.conns[to] = c
	}
	return c, err
}

func (m *fakeMember) setDown(to uint64, down bool) {
	m.link.Lock()
	m.link.down[to] = down
	m.link.Unlock()
}

func (m *fakeMember) loseFrames(lose func(to uint64, frame []byte) bool) {
	m.link.Lock()
	m.link.lose = lose
	m.link.Unlock()
}

func (m *fakeMember) keepFrames(keep func(to uint64, frame []byte) bool) {
	m.link.Lock()
	m.link.keep = keep
	m.link.Unlock()
}

// Current implements Placement.
func (m *fakeMember) Current(context.Context) (ownership.Grant, error) {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	g := ownership.Grant{First: m.w.rev}
	g.Reading.CompactRevision = m.w.compact
	return g, nil
}

// TryCurrent implements Placement.
func (m *fakeMember) TryCurrent() (ownership.Grant, bool) {
	if m.id != 1 {
		return ownership.Grant{}, false
	}
	g, err := m.Current(context.Background())
	return g, err == nil
}

// Map implements Placement.
func (m *fakeMember) Map() *clusterstate.Map {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	if m.lagging != nil {
		return m.lagging
	}
	return m.w.current
}

// Compact implements Placement.
func (m *fakeMember) Compact(_ context.Context, rev int64) (int64, error) {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	switch {
	case rev > m.w.rev:
		return 0, rpctypes.ErrGRPCFutureRev
	case rev <= m.w.compact:
		return 0, rpctypes.ErrGRPCCompacted
	}
	m.w.compact = rev
	return m.w.rev, nil
}

// CollectedRevision implements Replicas.
func (m *fakeMember) CollectedRevision() int64 {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	return m.w.compact
}

// Replica implements Replicas.
func (m *fakeMember) Replica(id uint64) (Replica, bool) {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	if s := m.w.shards[id]; s != nil && !m.without[id] {
		return &fakeReplica{m: m, s: s}, true
	}
	return nil, false
}

// CancelSplits implements Replicas.
func (m *fakeMember) CancelSplits(uint64) [][]byte { return nil }

// Split implements Replicas.
func (m *fakeMember) Split(_ context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	m.w.mu.Lock()
	var s *fakeShard
	for _, c := range m.w.shards {
		if bytes.Compare(c.desc.Start, key) < 0 && bytes.Compare(key, c.desc.End) < 0 {
			s = c
		}
	}
	if s == nil || s.owner != m.id {
		m.w.mu.Unlock()
		return nil, nil, &shard.NotOwnerError{Shard: 1, Owner: 0}
	}
	left, right = m.w.splitLocked(s, key)
	m.w.mu.Unlock()
	m.w.publish()
	return left, right, nil
}

// splitLocked splits a shard without publishing a new range map.
func (w *world) splitLocked(s *fakeShard, key []byte) (left, right *kvdpb.Descriptor) {
	old := s.desc
	left = &kvdpb.Descriptor{Shard: old.Shard, Start: old.Start, End: key, Generation: old.Generation + 1, Replicas: old.Replicas}
	s.desc = left
	child := w.addShard(uint64(1000+len(w.shards)), key, old.End, old.Generation+1, s.owner, len(old.Replicas))
	return left, child.desc
}

func (w *world) split(key string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	k := keyspace.User([]byte(key))
	for _, s := range w.shards {
		if bytes.Compare(s.desc.Start, k) < 0 && bytes.Compare(k, s.desc.End) < 0 {
			w.splitLocked(s, k)
			return
		}
	}
}

func (w *world) setOwner(id, owner uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.epoch++
	w.shards[id].owner, w.shards[id].epoch = owner, w.epoch
}

func (w *world) edit(id uint64, f func(*fakeShard)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.shards[id])
}

type fakeReplica struct {
	m *fakeMember
	s *fakeShard
}

func (r *fakeReplica) Descriptor() *kvdpb.Descriptor {
	r.m.w.mu.Lock()
	defer r.m.w.mu.Unlock()
	return r.s.desc
}

func (r *fakeReplica) Owner() (member, epoch uint64) {
	r.m.w.mu.Lock()
	defer r.m.w.mu.Unlock()
	return r.s.owner, r.s.epoch
}

func (r *fakeReplica) Lease(ctx context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	if r.s.lease != nil {
		return r.s.lease(ctx, r.m.id, call)
	}
	return nil, link.ErrNoReplica
}

func (*fakeReplica) History(context.Context, *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error) {
	return nil, link.ErrNoReplica
}

func (r *fakeReplica) Status() *kvdpb.ReplicaStatus {
	r.m.w.mu.Lock()
	defer r.m.w.mu.Unlock()
	s := &kvdpb.ReplicaStatus{Shard: r.s.desc.Shard, OwnerMember: r.s.owner, Epoch: r.s.epoch, Phase: fmt.Sprintf("of member %d", r.m.id)}
	for key, versions := range r.m.w.keys {
		if spanOf(r.s.desc).Contains([]byte(key)) {
			s.Revision = max(s.Revision, versions[len(versions)-1].kv.ModRevision)
		}
	}
	return s
}

func (r *fakeReplica) Brief() *kvdpb.ReplicaStatus { return r.Status() }

func (r *fakeReplica) Resolve(ctx context.Context, rev int64) (shard.Resolved, error) {
	w := r.m.w
	w.resolves.Add(1)
	w.mu.Lock()
	if hold := r.s.hold; hold != nil {
		w.mu.Unlock()
		select {
		case <-hold:
		case <-ctx.Done():
			return shard.Resolved{}, ctx.Err()
		}
		w.mu.Lock()
	}
	defer w.mu.Unlock()
	if r.s.owner != r.m.id {
		return shard.Resolved{}, &shard.NotOwnerError{Shard: r.s.desc.Shard, Owner: r.s.owner, Epoch: r.s.epoch}
	}
	return shard.Resolved{Shard: r.s.desc.Shard, Generation: r.s.desc.Generation, Span: spanOf(r.s.desc), Applied: w.index, Revision: cmp.Or(rev, w.rev)}, nil
}

func spanOf(d *kvdpb.Descriptor) keyspace.Span { return keyspace.Span{Start: d.Start, End: d.End} }

func (r *fakeReplica) View(_ context.Context, generation, applied uint64, rev int64) (View, error) {
	w := r.m.w
	w.mu.Lock()
	defer w.mu.Unlock()
	r.m.views++
	if r.m.staleCopies || (generation != 0 && generation != r.s.desc.Generation) || applied > w.index || (rev > 0 && rev < w.heldLocked()) {
		return nil, ErrStaleView
	}
	view := &fakeView{fakeReader: fakeReader{w: w, at: w.rev}, desc: r.s.desc, compact: w.heldLocked(), applied: w.index}
	view.revision = cmp.Or(r.m.appliedRevision, view.at)
	if r.m.views == r.m.closesAt {
		return closedView{view}, nil
	}
	return view, nil
}

type closedView struct{ View }

func (closedView) Range(context.Context, keyspace.Span, mvcc.RangeOptions, func(*mvccpb.KeyValue) bool) error {
	return mvcc.ErrClosed
}

// Do implements Replica. Like a real shard, it does not block the caller while a request waits.
func (r *fakeReplica) Do(req *shard.Request) {
	r.m.w.mu.Lock()
	hold, fail, instant, ignoreCancel := r.s.hold, r.s.fail, r.s.instant, r.s.ignoreCancel
	if r.s.owner != r.m.id {
		hold = nil
	}
	r.m.w.mu.Unlock()
	if req.Part != nil && r.s.part != nil {
		reply, err := r.s.part(req.Part)
		req.Done(&shard.Reply{Part: reply}, err)
		return
	}
	if instant != nil {
		req.Done(instant, nil)
		return
	}
	if fail != nil {
		if err := fail(r.m.id, req); err != nil {
			req.Done(nil, err)
			return
		}
	}
	if hold == nil {
		req.Done(r.carryOut(req))
		return
	}
	r.m.wg.Go(func() {
		if ignoreCancel {
			<-hold
			req.Done(r.carryOut(req))
			return
		}
		select {
		case <-hold:
			req.Done(r.carryOut(req))
		case <-req.Ctx.Done():
			req.Done(nil, req.Ctx.Err())
		}
	})
}

func (r *fakeReplica) carryOut(req *shard.Request) (*shard.Reply, error) {
	w := r.m.w
	w.mu.Lock()
	defer w.mu.Unlock()
	d := r.s.desc
	if r.s.owner != r.m.id {
		return nil, &shard.NotOwnerError{Shard: d.Shard, Owner: r.s.owner, Epoch: r.s.epoch}
	}
	var any any
	switch {
	case req.Range != nil:
		any = req.Range
	case req.Put != nil:
		any = req.Put
	case req.Delete != nil:
		any = req.Delete
	default:
		any = req.Txn
	}
	for _, t := range eval.Spans(any) {
		if !t.Span.Empty() && !spanOf(d).ContainsSpan(t.Span) {
			e := &shard.WrongRangeError{Shard: d.Shard}
			for _, s := range w.shards {
				e.Descriptors = append(e.Descriptors, s.desc)
			}
			return nil, e
		}
	}
	reader := &fakeReader{w: w, at: w.rev, locked: true}
	rep := &shard.Reply{Revision: w.rev, Applied: w.index, Generation: d.Generation}
	ctx := context.Background()
	if req.Range != nil {
		w.reads[string(req.Range.Key)]++
		at, oldest := req.ReadRev, w.heldLocked()
		if at == 0 {
			oldest = w.compact
			if at = max(req.Range.Revision, 0); at > w.rev {
				return nil, rpctypes.ErrGRPCFutureRev
			}
		}
		if at > 0 && at < oldest {
			return nil, rpctypes.ErrGRPCCompacted
		}
		if req.Confirm {
			return rep, nil
		}
		m, err := eval.Range(ctx, reader, req.Range, at)
		if err != nil {
			return nil, err
		}
		m.Header.Revision = w.rev
		rep.Range = m
		return rep, nil
	}
	var res *eval.Result
	var err error
	switch {
	case req.Put != nil:
		res, err = eval.Put(reader, req.Put)
	case req.Delete != nil:
		res, err = eval.DeleteRange(ctx, reader, req.Delete)
	default:
		res, err = eval.Txn(ctx, reader, req.Txn, eval.Bounds{Current: w.rev, Compact: w.compact})
	}
	if err != nil {
		return nil, err
	}
	rev := w.rev
	if len(res.Effects) > 0 {
		w.writes++
		w.index++
		w.rev++
		rev = w.rev
		for i := range res.Effects {
			w.applyLocked(&res.Effects[i], rev)
		}
	}
	res.Finish(rev)
	rep.Revision, rep.Applied = rev, w.index
	rep.Put, rep.Delete, rep.Txn = res.Put, res.Delete, res.Txn
	return rep, nil
}

// Versions implements View.
func (v *fakeView) Versions(_ context.Context, span keyspace.Span, from, to int64, fn func(*mvcc.Version) error) error {
	v.w.mu.Lock()
	all := v.w.keys[string(span.Start)]
	v.w.mu.Unlock()
	for _, kv := range slices.Backward(all) {
		if kv.kv.ModRevision > to {
			continue
		}
		out := &mvcc.Version{Key: kv.kv.Key, Revision: kv.kv.ModRevision, Tombstone: kv.tomb}
		if !kv.tomb {
			out.Value, out.Create, out.Version = kv.kv.Value, kv.kv.CreateRevision, kv.kv.Version
		}
		if out.Revision >= from || !kv.tomb {
			if err := fn(out); err != nil {
				return err
			}
		}
		if out.Revision <= from {
			return nil
		}
	}
	return nil
}

func (w *world) applyLocked(e *mvcc.Effect, rev int64) {
	kv := &mvccpb.KeyValue{Key: e.Key, Value: e.Value, CreateRevision: e.Create, ModRevision: rev, Version: e.Version, Lease: e.Lease}
	kv.CreateRevision = cmp.Or(kv.CreateRevision, rev)
	w.keys[string(e.Key)] = append(w.keys[string(e.Key)], keyVersion{kv: kv, tomb: e.Tombstone})
}

// fakeReader reads the world's store.
type fakeReader struct {
	w      *world
	at     int64
	locked bool
}

func (r *fakeReader) lock() func() {
	if r.locked {
		return func() {}
	}
	r.w.mu.Lock()
	return r.w.mu.Unlock
}

func (r *fakeReader) find(key []byte, rev int64) *mvccpb.KeyValue {
	rev = cmp.Or(rev, r.at)
	vs := r.w.keys[string(key)]
	for i := len(vs) - 1; i >= 0; i-- {
		if vs[i].kv.ModRevision <= rev {
			if vs[i].tomb {
				return nil
			}
			kv := vs[i].kv
			return &mvccpb.KeyValue{Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision,
				ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease}
		}
	}
	return nil
}

func (r *fakeReader) Head(key []byte) (mvcc.Head, error) {
	defer r.lock()()
	kv := r.find(key, 0)
	if kv == nil {
		return mvcc.Head{}, nil
	}
	return mvcc.Head{Create: kv.CreateRevision, Mod: kv.ModRevision, Version: kv.Version, Lease: kv.Lease, Exists: true}, nil
}

func (r *fakeReader) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	defer r.lock()()
	return r.find(key, rev), nil
}

func (r *fakeReader) all(span keyspace.Span, rev int64) []*mvccpb.KeyValue {
	defer r.lock()()
	var out []*mvccpb.KeyValue
	for k := range r.w.keys {
		if kv := r.find([]byte(k), rev); kv != nil && span.Contains([]byte(k)) {
			out = append(out, kv)
		}
	}
	sort.Slice(out, func(i, j int) bool { return bytes.Compare(out[i].Key, out[j].Key) < 0 })
	return out
}

func (r *fakeReader) Range(_ context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	kvs := r.all(span, o.Rev)
	if o.Desc {
		slices.Reverse(kvs)
	}
	for i, kv := range kvs {
		if o.KeysOnly {
			kv.Value = nil
		}
		if !fn(kv) || (o.Limit > 0 && int64(i+1) == o.Limit) {
			break
		}
	}
	return nil
}

func (r *fakeReader) Count(_ context.Context, span keyspace.Span, rev int64) (int64, error) {
	return int64(len(r.all(span, rev))), nil
}

type fakeView struct {
	fakeReader
	revision int64
	desc     *kvdpb.Descriptor
	compact  int64
	applied  uint64
}

func (v *fakeView) Revision() int64        { return v.revision }
func (v *fakeView) CompactRevision() int64 { return v.compact }
func (v *fakeView) Applied() uint64        { return v.applied }
func (v *fakeView) Generation() uint64     { return v.desc.Generation }
func (v *fakeView) Span() keyspace.Span    { return spanOf(v.desc) }
func (v *fakeView) Close()                 {}

func (v *fakeView) StateHash(_ context.Context, span keyspace.Span, rev int64) (sum uint32, _ error) {
	for _, kv := range v.all(span, rev) {
		for _, b := range kv.Key {
			sum += uint32(b) * uint32(kv.ModRevision)
		}
	}
	return sum, nil
}

func (*fakeView) Children(context.Context, mvcc.ChildQuery) ([]mvcc.Child, []byte, error) {
	return nil, nil, errors.ErrUnsupported
}
