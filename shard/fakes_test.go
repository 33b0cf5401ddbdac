package shard

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// waitTimeout is the timeout of every wait in these tests. Only a failing test reaches it.
const waitTimeout = 2 * time.Minute

// fakeSequencer is a sequencer whose clock the test advances manually.
type fakeSequencer struct {
	mu struct {
		sync.Mutex
		epoch   uint64
		reading time.Duration
		last    int64
		compact int64
		// auth is the auth version in the sequencer's responses.
		auth uint64
		// remote makes TryCurrent fail, as if the sequencer were on another member. notServing
		// means that the sequencer has been elected but does not serve yet.
		remote, notServing bool
		// held, if not nil, blocks requests until it is closed.
		held  chan struct{}
		asked int
		// probes counts the calls of Probe since the last leader change.
		probes int
	}
}

func newFakeSequencer() *fakeSequencer {
	s := &fakeSequencer{}
	s.mu.epoch, s.mu.reading, s.mu.last = 1, time.Second, 1
	return s
}

func (s *fakeSequencer) set(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *fakeSequencer) readingLocked() ownership.Reading {
	return ownership.Reading{SeqEpoch: s.mu.epoch, Reading: s.mu.reading, AuthVersion: s.mu.auth, CompactRevision: s.mu.compact}
}

// pass counts a sequencer request, and blocks it while mu.held is set.
func (s *fakeSequencer) pass(ctx context.Context) error {
	s.mu.Lock()
	s.mu.asked++
	held := s.mu.held
	s.mu.Unlock()
	if held == nil {
		return ctx.Err()
	}
	select {
	case <-held:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *fakeSequencer) Allocate(ctx context.Context, n int, auth uint64) (ownership.Grant, error) {
	if err := s.pass(ctx); err != nil {
		return ownership.Grant{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.notServing {
		return ownership.Grant{}, &ownership.ErrNotServing{SeqEpoch: s.mu.epoch}
	}
	if auth != s.mu.auth && auth != ownership.AuthExempt {
		return ownership.Grant{}, ownership.ErrOldAuth
	}
	g := ownership.Grant{First: s.mu.last + 1, Reading: s.readingLocked()}
	s.mu.last += int64(n)
	return g, nil
}

func (s *fakeSequencer) Current(ctx context.Context) (ownership.Grant, error) {
	if err := s.pass(ctx); err != nil {
		return ownership.Grant{}, err
	}
	return s.current()
}

func (s *fakeSequencer) current() (ownership.Grant, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.notServing {
		return ownership.Grant{}, &ownership.ErrNotServing{SeqEpoch: s.mu.epoch}
	}
	return ownership.Grant{First: s.mu.last, Reading: s.readingLocked()}, nil
}

func (s *fakeSequencer) TryCurrent() (ownership.Grant, bool) {
	s.mu.Lock()
	remote := s.mu.remote || s.mu.held != nil
	s.mu.Unlock()
	if remote {
		return ownership.Grant{}, false
	}
	g, err := s.current()
	return g, err == nil
}

func (s *fakeSequencer) Probe(context.Context) (ownership.Reading, error) {
	g, err := s.current()
	s.set(func() { s.mu.probes++ })
	return g.Reading, err
}

func (*fakeSequencer) OverlapRoundTrip() time.Duration   { return 0 }
func (*fakeSequencer) AwaitVotes(context.Context) uint64 { return 0 }

func (*fakeSequencer) Voted(uint64, uint64) uint64 { return 0 }

// TryConfirmed serves only reads, because AwaitVotes and Voted confirm no write.
func (s *fakeSequencer) TryConfirmed(epoch uint64, _ int, _ uint64) (ownership.Grant, bool, error) {
	g, ok := s.TryCurrent()
	return g, ok && g.Reading.SeqEpoch == epoch, nil
}

func (*fakeSequencer) BeginAllocate(int, uint64) func(context.Context) (ownership.Grant, error) {
	panic("requests to this sequencer do not overlap")
}

func (s *fakeSequencer) BeginCurrent(sent *atomic.Bool) func(context.Context) (ownership.Grant, error) {
	sent.Store(true)
	return s.Current
}

func (s *fakeSequencer) advance(d time.Duration) { s.set(func() { s.mu.reading += d }) }

// unreachableShards is a TxnResolver that reaches no other shard.
type unreachableShards struct{ ledger crossshard.Ledger }

func (*unreachableShards) HasQuorum(uint64) bool        { return true }
func (u *unreachableShards) Ledger() *crossshard.Ledger { return &u.ledger }

func (*unreachableShards) Settle(context.Context, *kvdpb.TxnRecord) error { return &NotOwnerError{} }

func (*unreachableShards) Inquire(context.Context, *kvdpb.TxnRecord) (*kvdpb.PartReply, error) {
	return nil, &NotOwnerError{}
}

// fakeGroup is an in-memory Raft group with one shared log, which each node applies independently.
// The test chooses the leader.
type fakeGroup struct {
	t     testing.TB
	nodes []*fakeNode

	mu struct {
		sync.Mutex
		leader  int // index of the leading node, -1: none
		term    uint64
		entries []fakeEntry
		// committed is the number of committed entries, which nodes may apply.
		committed int
		// hold keeps new proposals uncommitted until the test commits them.
		hold bool
		// delay is how long a proposal takes to commit.
		delay time.Duration
		// lose, if set, makes the group accept proposals without appending them. Its value is the
		// outcome that those proposals get. With the value silence, they never get an outcome.
		lose    multiraft.OutcomeKind
		dropped []fakeEntry
		changed chan struct{}
		closed  bool
	}
}

type fakeEntry struct {
	cmd      []byte
	proposal *fakeProposal
	by       int
}

type fakeProposal struct {
	done    chan multiraft.Signal
	outcome multiraft.Outcome
}

func (p *fakeProposal) Done() <-chan multiraft.Signal              { return p.done }
func (p *fakeProposal) Outcome(multiraft.Signal) multiraft.Outcome { return p.outcome }
func (p *fakeProposal) finish(o multiraft.Outcome)                 { p.outcome = o; p.done <- multiraft.Signal{} }

// fakeNode is one member's replica in a fakeGroup.
type fakeNode struct {
	g       *fakeGroup
	index   int
	replica *Replica
	engine  *mvcc.Engine
	cfg     Config
	stopped chan struct{}
	ended   sync.WaitGroup
	// applying is held while the node applies entries or is given a snapshot.
	applying sync.Mutex

	mu struct {
		sync.Mutex
		applied int
		paused  bool
		down    bool
		// isolated means that the node is partitioned from the others.
		isolated bool
	}
}

const fakeShard = 7

// silence is the fake outcome of a proposal that never completes.
const silence = multiraft.OutcomeKind(99)

func newFakeGroup(t testing.TB) *fakeGroup {
	g := &fakeGroup{t: t}
	g.mu.leader = -1
	g.mu.changed = make(chan struct{})
	t.Cleanup(g.close)
	return g
}

func testEngine(t testing.TB) *mvcc.Engine {
	e, err := mvcc.NewEngine(mvcc.EngineOptions{
		CacheBytes: 8 << 20, MemtableBudget: 64 << 20, FS: vfs.NewMem(), NoBackground: true,
	})
	require.NoError(t, err)
	return e
}

func wholeShard() *kvdpb.Descriptor {
	return &kvdpb.Descriptor{Shard: fakeShard, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}
}

// addNode adds a member with an empty replica, and starts its apply loop.
func (g *fakeGroup) addNode(seq ownership.Sequencer, mutate func(*Config)) *fakeNode {
	n := &fakeNode{g: g, index: len(g.nodes), engine: testEngine(g.t)}
	n.cfg = Config{
		Member: uint64(n.index + 1), Incarnation: 100 + uint64(n.index), Shard: fakeShard, Replica: uint64(n.index + 1),
		Descriptor: wholeShard(), Engine: n.engine, Dir: "shard", Raft: n, Sequencer: seq, Txns: &unreachableShards{},
		Workers: NewWorkers(4), Logger: zaptest.NewLogger(g.t, zaptest.Level(zap.ErrorLevel)),
	}
	if mutate != nil {
		mutate(&n.cfg)
	}
	g.nodes = append(g.nodes, n)
	n.open()
	return n
}

// open creates the replica and starts applying entries.
func (n *fakeNode) open() {
	r, err := New(n.cfg)
	require.NoError(n.g.t, err)
	n.replica = r
	applied, err := r.Open(nil)
	require.NoError(n.g.t, err)
	n.mu.Lock()
	n.mu.applied = int(applied)
	n.mu.down = false
	n.mu.Unlock()
	n.stopped = make(chan struct{})
	n.ended.Go(n.applyLoop)
}

// stop closes the replica.
func (n *fakeNode) stop() {
	n.mu.Lock()
	down := n.mu.down
	n.mu.down = true
	n.mu.Unlock()
	if down {
		return
	}
	close(n.stopped)
	n.ended.Wait()
	require.NoError(n.g.t, n.replica.Close())
}

func (g *fakeGroup) close() {
	g.do(func() { g.mu.closed = true })
	for _, n := range g.nodes {
		n.stop()
	}
	for _, n := range g.nodes {
		require.NoError(g.t, n.engine.Close())
	}
	g.nodes = nil
}

func (g *fakeGroup) changeLocked() {
	close(g.mu.changed)
	g.mu.changed = make(chan struct{})
}

func (g *fakeGroup) do(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
	g.changeLocked()
}

// lead makes a node the leader and notifies all nodes. nil leaves the group without a leader.
func (g *fakeGroup) lead(n *fakeNode) {
	g.do(func() {
		g.mu.leader = -1
		if n != nil {
			g.mu.leader = n.index
		}
		g.mu.term++
	})
	for _, o := range g.nodes {
		if !o.isIsolated() {
			o.tellLeader()
		}
	}
}

// leading returns the leading node, nil if there is none.
func (g *fakeGroup) leading() *fakeNode {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.leader < 0 {
		return nil
	}
	return g.nodes[g.mu.leader]
}

// tellLeader notifies a node of the current leader.
func (n *fakeNode) tellLeader() {
	leader := uint64(0)
	if l := n.g.leading(); l != nil {
		leader = l.cfg.Replica
	}
	n.g.mu.Lock()
	term := n.g.mu.term
	n.g.mu.Unlock()
	n.replica.LeaderChanged(multiraft.LeaderEvent{Shard: fakeShard, Replica: n.cfg.Replica, Term: term, Leader: leader})
}

func (n *fakeNode) isIsolated() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.isolated
}

// isolate partitions a node from the group, or reconnects it.
func (n *fakeNode) isolate(isolated bool) {
	n.mu.Lock()
	n.mu.isolated, n.mu.paused = isolated, isolated
	n.mu.Unlock()
	n.g.do(func() {})
	if !isolated {
		n.tellLeader()
	}
}

// pause suspends or resumes a node's apply loop.
func (n *fakeNode) pause(paused bool) {
	n.mu.Lock()
	n.mu.paused = paused
	n.mu.Unlock()
	n.g.do(func() {})
}

// commitAll commits all uncommitted entries, and makes new proposals commit immediately again.
func (g *fakeGroup) commitAll() {
	g.do(func() { g.mu.hold = false; g.mu.committed = len(g.mu.entries) })
}

// truncate discards the uncommitted entries, as a new leader does if its log lacks them.
func (g *fakeGroup) truncate() {
	g.do(func() { g.mu.entries = g.mu.entries[:g.mu.committed] })
}

// applyLoop applies committed entries, several at a time.
func (n *fakeNode) applyLoop() {
	for {
		n.g.mu.Lock()
		changed := n.g.mu.changed
		entries := n.g.mu.entries[:n.g.mu.committed:n.g.mu.committed]
		n.g.mu.Unlock()
		if n.applyNew(entries) {
			continue
		}
		select {
		case <-changed:
		case <-n.stopped:
			return
		}
	}
}

// applyNew applies the entries that the node has not applied yet, and reports whether there were
// any.
func (n *fakeNode) applyNew(entries []fakeEntry) bool {
	n.applying.Lock()
	defer n.applying.Unlock()
	n.mu.Lock()
	paused, from := n.mu.paused, n.mu.applied
	n.mu.Unlock()
	if paused || from >= len(entries) {
		return false
	}
	n.apply(entries[from:], from)
	return true
}

func (n *fakeNode) apply(entries []fakeEntry, from int) {
	batch := make([]multiraft.Entry, len(entries))
	for i := range entries {
		batch[i] = multiraft.Entry{Index: uint64(from + i + 1), Cmd: entries[i].cmd}
	}
	if err := n.replica.Apply(batch); err != nil {
		panic(fmt.Sprintf("apply at node %d: %v", n.index, err))
	}
	n.mu.Lock()
	n.mu.applied = from + len(entries)
	n.mu.Unlock()
	n.g.do(func() {})
	for i := range entries {
		if entries[i].by == n.index && entries[i].proposal != nil {
			entries[i].proposal.finish(multiraft.Outcome{Kind: multiraft.Applied, Result: batch[i].Result})
		}
	}
}

// Propose implements Raft.
func (n *fakeNode) Propose(cmd []byte) (Proposal, error) {
	g := n.g
	p := &fakeProposal{done: make(chan multiraft.Signal, 1)}
	if n.isIsolated() {
		return p, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.leader != n.index {
		return nil, multiraft.ErrNotLeader
	}
	e := fakeEntry{cmd: append([]byte(nil), cmd...), proposal: p, by: n.index}
	if g.mu.lose != 0 {
		g.mu.dropped = append(g.mu.dropped, e)
		if g.mu.lose != silence {
			p.finish(multiraft.Outcome{Kind: g.mu.lose, Err: multiraft.ErrNotReady})
		}
		g.changeLocked()
		return p, nil
	}
	g.mu.entries = append(g.mu.entries, e)
	if index := len(g.mu.entries); g.mu.delay > 0 {
		time.AfterFunc(g.mu.delay, func() { g.do(func() { g.mu.committed = max(g.mu.committed, index) }) })
	} else if !g.mu.hold {
		g.mu.committed = index
	}
	g.changeLocked()
	return p, nil
}

// ProposeAfter implements Raft. A test script changes the fake group only while all
// goroutines are blocked, so either all of these proposals are appended or none is.
func (n *fakeNode) ProposeAfter(first [][]byte, cmd []byte) (Proposal, error) {
	for _, c := range first {
		if _, err := n.Propose(c); err != nil {
			return nil, err
		}
	}
	return n.Propose(cmd)
}

// ReadIndex implements Raft.
func (n *fakeNode) ReadIndex(ctx context.Context) error {
	if n.isIsolated() {
		return multiraft.ErrNotReady
	}
	n.g.mu.Lock()
	if n.g.mu.leader < 0 {
		n.g.mu.Unlock()
		return multiraft.ErrNotReady
	}
	index := n.g.mu.committed
	n.g.mu.Unlock()
	return n.g.wait(ctx, func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.mu.applied >= index
	})
}

// TransferLeader implements Raft.
func (n *fakeNode) TransferLeader(to uint64) error {
	for _, o := range n.g.nodes {
		if o.cfg.Replica == to {
			n.g.lead(o)
			return nil
		}
	}
	return multiraft.ErrNotFound
}

// wait blocks until a condition on the group's state is true.
func (g *fakeGroup) wait(ctx context.Context, ok func() bool) error {
	for {
		g.mu.Lock()
		changed := g.mu.changed
		g.mu.Unlock()
		if ok() {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// until waits until ok returns true.
func until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for !ok() {
		if time.Now().After(deadline) {
			t.Fatalf("it never came to this: %s", what)
		}
		timeutil.Sleep(context.Background(), time.Millisecond)
	}
}

func entryOf(index uint64, cmd []byte) []multiraft.Entry {
	return []multiraft.Entry{{Index: index, Cmd: cmd}}
}
