package watch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// cluster runs two hubs with real concurrency, as in production. The first member has replicas of
// all shards, each with its own apply goroutine. The second member (far) has no replicas, and
// streams the events from the first.
type cluster struct {
	t *testing.T
	// workload is only for the test's own goroutine, so that a seed repeats the same requests.
	// faults decides delays and lost responses.
	workload, faults *rand.Rand
	// reliable turns off the loss of responses in Resolve.
	reliable bool

	mu struct {
		sync.Mutex
		world *world
		// gone is set while the first member cannot be reached.
		gone bool
	}
	hub, far *Hub
	conn     *grpc.ClientConn
	server   *grpc.Server
	work     map[uint64]chan int // entries to apply
	wg       sync.WaitGroup
}

func newCluster(t *testing.T, cfg Config, opts ...grpc.ServerOption) *cluster {
	seed := testutil.NewSeed(t)
	c := &cluster{t: t, workload: rand.New(rand.NewPCG(seed, 1)), faults: testutil.SharedRand(seed), work: map[uint64]chan int{}}
	w := &world{t: t, shards: map[uint64]*simShard{}, rev: 1, sole: true}
	c.mu.world = w
	cfg.Stores, cfg.Resolver, cfg.Revisions = c, c, c
	cfg.Map = func() RangeMap { return c }
	near := cfg
	near.MemberID = 1
	c.hub = newTestHub(near)
	w.hub = c.hub
	lis := bufconn.Listen(1 << 20)
	c.server = grpc.NewServer(opts...)
	c.hub.RegisterFeed(c.server)
	c.wg.Go(func() { _ = c.server.Serve(lis) })
	var err error
	c.conn, err = grpc.NewClient("passthrough:///near", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return lis.Dial() }))
	require.NoError(t, err)
	far := cfg
	far.MemberID, far.Peers, far.Stores = 2, c, noStores{}
	c.far = newTestHub(far)
	return c
}

type noStores struct{}

func (noStores) Snapshot(uint64) (Snapshot, error) { return nil, ErrNoReplica }

func (c *cluster) close() {
	for _, ch := range c.work {
		close(ch)
	}
	c.far.Close()
	c.hub.Close()
	require.NoError(c.t, c.conn.Close())
	c.server.Stop()
	c.wg.Wait()
}

// Conn implements Peers.
func (c *cluster) Conn(member uint64) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.gone {
		return nil, errors.New("unreachable")
	}
	return c.conn, nil
}

// Overlapping implements RangeMap. It always returns the newest descriptors.
func (c *cluster) Overlapping(span keyspace.Span) []*kvdpb.Descriptor {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []*kvdpb.Descriptor
	for _, s := range c.mu.world.shards {
		if spanOf(s.desc).Overlaps(span) {
			d := &kvdpb.Descriptor{Shard: s.desc.Shard, Start: s.desc.Start, End: s.desc.End, Generation: s.desc.Generation}
			d.Replicas = []*kvdpb.Replica{{Member: 1, Replica: 1}}
			out = append(out, d)
		}
	}
	slices.SortFunc(out, func(a, b *kvdpb.Descriptor) int { return slices.Compare(a.Start, b.Start) })
	return out
}

// Snapshot implements Stores.
func (c *cluster) Snapshot(id uint64) (Snapshot, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.world.shards[id]
	if s == nil || !s.opened {
		return nil, ErrNoReplica
	}
	// Take a copy, because the log keeps growing. Existing entries never change.
	frozen := *s
	return &simSnapshot{s: &frozen, applied: int(s.applied), compacted: s.compacted}, nil
}

// Resolve implements Resolver. Owners respond concurrently, and one response in ten is lost.
func (c *cluster) Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	var wg sync.WaitGroup
	for _, id := range shards {
		wg.Go(func() {
			c.mu.Lock()
			s := c.mu.world.shards[id]
			r := c.mu.world.resolved(id)
			serves := s.opened && (c.reliable || c.faults.IntN(10) > 0)
			c.mu.Unlock()
			if serves {
				answer(r)
			}
		})
	}
	wg.Wait()
}

// Current implements Revisions.
func (c *cluster) Current(context.Context) (ownership.Grant, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return ownership.Grant{First: c.mu.world.rev, Reading: ownership.Reading{CompactRevision: c.mu.world.compacted}}, nil
}

// TryCurrent implements Revisions.
func (c *cluster) TryCurrent() (ownership.Grant, bool) { return ownership.Grant{}, false }

// addShard starts a shard and its replica.
func (c *cluster) addShard(id uint64, start, end string) {
	c.mu.Lock()
	s := c.mu.world.addShard(id, start, end)
	s.opened = true
	ch := c.newQueueLocked(id)
	c.mu.Unlock()
	c.hub.Opened(id, s.desc, 0, 1)
	c.startApplying(id, ch)
	c.far.MapChanged()
}

// newQueueLocked creates the queue of a shard's unapplied entries.
func (c *cluster) newQueueLocked(id uint64) chan int {
	c.work[id] = make(chan int, 1<<16)
	return c.work[id]
}

// startApplying starts a shard's apply loop. As on a real member, it must follow Hub.Opened.
func (c *cluster) startApplying(id uint64, ch <-chan int) {
	c.wg.Go(func() {
		for range ch {
			if c.faults.IntN(4) == 0 {
				<-time.After(time.Duration(c.faults.IntN(300)) * time.Microsecond) // simulated apply latency
			}
			c.applyNext(id)
		}
	})
}

func (c *cluster) applyNext(id uint64) {
	c.mu.Lock()
	s := c.mu.world.shards[id]
	e := s.log[s.applied]
	s.applied++
	applied, last := s.applied, s.lastAt(s.applied)
	c.mu.Unlock()
	if e.child == nil {
		c.hub.Applied(id, applied, e.events())
		return
	}
	c.hub.Split(e.parent, e.child, applied, last)
	c.mu.Lock()
	child := c.mu.world.shards[e.child.Shard]
	child.opened = true
	first := child.lastAt(0)
	backlog := len(child.log)
	ch := c.newQueueLocked(e.child.Shard)
	c.mu.Unlock()
	c.hub.Opened(e.child.Shard, e.child, 0, first)
	c.startApplying(e.child.Shard, ch)
	c.far.MapChanged()
	for range backlog {
		ch <- 1
	}
}

// write creates a transaction and queues it for the replicas to apply.
func (c *cluster) write(changes map[string]*string) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.mu.world
	before := map[uint64]int{}
	for id, s := range w.shards {
		before[id] = len(s.log)
	}
	w.write(w.rev+1, changes)
	c.kickLocked(before)
	return w.rev
}

// idle appends and applies a log entry without events, like an ownership claim.
func (c *cluster) idle(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.mu.world.shards[id]; s.opened {
		s.log = append(s.log, logEntry{})
		c.work[id] <- 1
	}
}

func (c *cluster) kickLocked(before map[uint64]int) {
	for id, s := range c.mu.world.shards {
		// Skip a shard whose replica is not open yet, such as the child of a split. It applies its
		// backlog when it opens.
		if len(s.log) > before[id] && s.opened {
			c.work[id] <- 1
		}
	}
}

func (c *cluster) split(key string, child uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := map[uint64]int{}
	for id, s := range c.mu.world.shards {
		before[id] = len(s.log)
	}
	c.mu.world.split(key, child)
	c.kickLocked(before)
}

// truth lists all changes of a span in revisions [from, to].
func (c *cluster) truth(span keyspace.Span, from, to int64) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	seen := map[string]change{}
	for _, s := range c.mu.world.shards {
		for _, ch := range s.history(len(s.log)) {
			if ch.rev >= from && ch.rev <= to && span.Contains(ch.kv.Key) {
				seen[fmt.Sprint(ch.rev, ch.sub)] = ch
			}
		}
	}
	cs := slices.Collect(maps.Values(seen))
	slices.SortFunc(cs, func(a, b change) int { return cmp.Or(cmp.Compare(a.rev, b.rev), cmp.Compare(a.sub, b.sub)) })
	var out []string
	for _, ch := range cs {
		out = append(out, fmt.Sprintf("%d:%s", ch.rev, ch.kv.Key[1:]))
	}
	return out
}

// client is one stream with one watch, and the events that it has received.
type client struct {
	span  keyspace.Span
	start int64
	prev  bool
	mu    sync.Mutex
	got   []string
	last  int64
	err   error
	known map[string]*mvccpb.KeyValue
	done  chan struct{}
	stop  context.CancelFunc

	member uint64
	// created is closed once the watch exists and start is final.
	created chan struct{}
}

// watch starts a client with one watch. A slow client pauses at random while reading.
func (c *cluster) watch(h *Hub, key, end string, start int64, prev, slow bool) *client {
	return c.watchOn(h.NewStream(), key, end, start, prev, func() {
		if slow && c.faults.IntN(10) == 0 {
			<-time.After(2 * time.Millisecond) // simulates a slow reader
		}
	})
}

// watchOn starts a client with one watch on the stream s. The client calls pause before it takes
// each response.
func (c *cluster) watchOn(s *Stream, key, end string, start int64, prev bool, pause func()) *client {
	cl := &client{span: keyspace.UserSpan([]byte(key), []byte(end)), start: start, prev: prev, done: make(chan struct{})}
	cl.known = map[string]*mvccpb.KeyValue{}
	cl.member, cl.created = s.hub.cfg.MemberID, make(chan struct{})
	ctx, cancel := context.WithCancel(context.Background())
	cl.stop = func() {
		cancel()
		<-cl.done
		s.Close()
	}
	go func() {
		defer close(cl.done)
		_ = s.Run(ctx, func(r *Response) error {
			pause()
			cl.take(r)
			return nil
		})
	}()
	req := &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end), StartRevision: start, PrevKv: prev}
	require.NoError(c.t, s.Create(ctx, req))
	return cl
}

func (cl *client) take(r *Response) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if r.Created {
		cl.start = cmp.Or(cl.start, r.Revision+1)
		close(cl.created)
	}
	if r.Canceled && cl.err == nil {
		cl.err = fmt.Errorf("canceled: %s", show(r))
	}
	for _, ev := range r.Events() {
		rev, key := ev.Kv.ModRevision, string(ev.Kv.Key)
		if rev < cl.last && cl.err == nil {
			cl.err = fmt.Errorf("revision %d after %d", rev, cl.last)
		}
		cl.last = rev
		cl.got = append(cl.got, fmt.Sprintf("%d:%s", rev, key))
		old := cl.known[key]
		if cl.prev && old != nil && cl.err == nil &&
			(ev.PrevKv == nil || ev.PrevKv.ModRevision != old.ModRevision || string(ev.PrevKv.Value) != string(old.Value)) {
			cl.err = fmt.Errorf("at %d the previous value of %s is %v, was %v", rev, key, ev.PrevKv, old)
		}
		cl.known[key] = ev.Kv
		if ev.Type == mvccpb.Event_DELETE {
			delete(cl.known, key)
		}
	}
}

// finish waits until the client has received all events up to rev, and checks them.
func (c *cluster) finish(cl *client, rev int64) {
	defer cl.stop()
	<-cl.created
	want := c.truth(cl.span, cl.start, rev)
	assert.Eventually(c.t, func() bool {
		cl.mu.Lock()
		defer cl.mu.Unlock()
		return cl.err != nil || len(cl.got) >= len(want)
	}, time.Minute, time.Millisecond)
	cl.mu.Lock()
	defer cl.mu.Unlock()
	require.NoError(c.t, cl.err)
	n := 0
	for n < min(len(want), len(cl.got)) && want[n] == cl.got[n] {
		n++
	}
	if n < max(len(want), len(cl.got)) {
		c.t.Fatalf("watch of %v from revision %d on member %d: after %d correct events, got %v, want %v\nmember 1:\n%smember 2:\n%s",
			cl.span, cl.start, cl.member, n, cl.got[n:], want[n:], c.hub.dump(), c.far.dump())
	}
}

func TestWatchesGetAllEventsDuringSplitsAndDisconnects(t *testing.T) {
	for name, cfg := range map[string]Config{
		"small ring buffers": {StreamBytes: 4 << 10, RingBytes: 24 << 10, WindowBytes: 2 << 10},
		"reading ahead":      {StreamBytes: 2 << 10, RingBytes: 128 << 10, WindowBytes: 256},
	} {
		t.Run(name, func(t *testing.T) { watchDuringSplitsAndDisconnects(t, cfg) })
	}
}

func watchDuringSplitsAndDisconnects(t *testing.T, cfg Config) {
	c := newCluster(t, cfg)
	defer c.close()
	c.addShard(1, "", "h")
	c.addShard(2, "h", "p")
	c.addShard(3, "p", "")
	key := func() string { return string(rune('a' + c.workload.IntN(26))) }
	var clients []*client
	var last int64
	child := uint64(10)
	for i := range 1500 {
		v := fmt.Sprintf("value %d", i)
		changes := map[string]*string{key(): &v}
		if i%5 == 0 {
			changes[key()] = &v
		}
		if i%7 == 0 {
			changes[key()] = nil
		}
		last = c.write(changes)
		if i%40 == 0 {
			h := []*Hub{c.hub, c.far}[i/40%2]
			a, b := key(), key()
			if a > b {
				a, b = b, a
			}
			start := int64(0)
			if i%80 == 0 {
				start = 1 + c.workload.Int64N(last)
			}
			clients = append(clients, c.watch(h, a, b+"~", start, i%3 == 0, i%4 == 0))
			clients = append(clients, c.watch(h, key(), "", start, i%3 == 1, false))
		}
		if i%100 == 45 {
			pause := func() { <-time.After(time.Duration(c.faults.IntN(500)) * time.Microsecond) }
			clients = append(clients, c.watchOn(c.far.NewInnerStream(), "a", "z~", 1+c.workload.Int64N(last), i%300 == 45, pause))
		}
		if i%200 == 150 {
			child++
			k := []string{"d", "k", "t", "f", "m", "w", "b"}[i/200%7]
			c.split(k, child)
		}
		if i%300 == 299 {
			c.mu.Lock()
			c.mu.gone = i%600 == 299
			c.mu.Unlock()
		}
		if i%10 == 0 {
			<-time.After(100 * time.Microsecond) // throttles the writes
			c.idle(uint64(1 + i/10%3))
		}
	}
	c.mu.Lock()
	c.mu.gone = false
	c.mu.Unlock()
	for _, cl := range clients {
		c.finish(cl, last)
	}
}
