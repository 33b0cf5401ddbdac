package shard

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// coordinatorTimeout is the request timeout of coordinators in virtual time.
const coordinatorTimeout = 10 * time.Second

var errConnectionLost = errors.New("connection lost")

// storyHosts puts the n-th replicas of all shards on one member, and acts as the members' routers.
type storyHosts struct {
	members       []*fakeMember
	withoutQuorum atomic.Uint64
	// inquiries counts the calls of Inquire.
	inquiries atomic.Int64

	mu       sync.Mutex
	replicas []*Replica
	// intercept, if set, gets each message of a coordinator and decides how it is delivered.
	intercept func(message)
}

// message is a step on its way from a coordinator to an owner.
type message struct {
	to   *Replica
	req  Request
	done func(*kvdpb.PartReply, error)
}

func (m message) deliver() {
	m.req.Done = func(reply *Reply, err error) { m.done(cmp.Or(reply, &Reply{}).Part, err) }
	m.to.Do(&m.req)
}

// fail reports a lost connection to the sender. The message can still be delivered.
func (m message) fail() { m.done(nil, errConnectionLost) }

// fakeMember runs a real coordinator, and implements coordinator.Cluster for it.
type fakeMember struct {
	*storyHosts
	id          uint64
	workers     *Workers
	coordinator *coordinator.Coordinator
	// alive is the Request.Session of the member's steps. It ends when the coordinator crashes.
	alive context.Context
	crash context.CancelFunc
}

func newStoryHosts(t *testing.T, seq *fakeSequencer, n int) *storyHosts {
	h := &storyHosts{}
	for i := range uint64(n) {
		m := &fakeMember{storyHosts: h, id: i + 1, workers: NewWorkers(4)}
		m.alive, m.crash = context.WithCancel(t.Context())
		m.coordinator = coordinator.New(coordinator.Config{Ctx: m.alive, Member: m.id, Cluster: m, Sequencer: seq, Timeout: coordinatorTimeout})
		h.members = append(h.members, m)
	}
	return h
}

func (h *storyHosts) configure(c *Config) {
	if h != nil {
		c.Workers, c.Txns = h.members[c.Member-1].workers, h
	}
}

func (h *storyHosts) add(r *Replica) {
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.replicas = append(h.replicas, r)
	}
}

func (h *storyHosts) setIntercept(f func(message)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.intercept = f
}

// newest returns the matching replica with the highest generation and epoch, or nil.
func (h *storyHosts) newest(match func(*Replica) bool) (found *Replica) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var best []uint64
	for _, r := range h.replicas {
		_, epoch := r.Owner()
		if age := []uint64{r.Descriptor().GetGeneration(), epoch}; match(r) && slices.Compare(age, best) > 0 {
			found, best = r, age
		}
	}
	return found
}

func hasKey(r *Replica, key []byte) bool { return shardstate.SpanOf(r.Descriptor()).Contains(key) }

func (h *storyHosts) ownerOf(key []byte) *Replica {
	return h.newest(func(r *Replica) bool { return r.Serving() && hasKey(r, key) })
}

func (h *storyHosts) Lookup(key []byte) *kvdpb.Descriptor {
	if r := h.newest(func(r *Replica) bool { return hasKey(r, key) }); r != nil {
		return r.Descriptor()
	}
	return nil
}

func (h *storyHosts) Owner(shard uint64) uint64 {
	member, _ := h.newest(func(r *Replica) bool { return r.Shard() == shard }).Owner()
	return member
}

func (*storyHosts) MayUseRemote() bool { return true }

func (*storyHosts) Delivery(err error) coordinator.Delivery {
	refused := errors.Is(err, ErrLatchLost) || errors.Is(err, ErrSpanMoving) ||
		errors.As(err, new(*NotOwnerError)) || errors.As(err, new(*WrongRangeError))
	if refused && !errors.As(err, new(*AmbiguousError)) {
		return coordinator.Refused
	}
	return coordinator.Unknown
}

func (f *fakeMember) Send(ctx context.Context, member, shard uint64, step *kvdpb.PartRequest, done func(*kvdpb.PartReply, error)) {
	var responded atomic.Bool
	m := message{
		to:  f.newest(func(r *Replica) bool { return r.Shard() == shard && r.cfg.Member == member }),
		req: Request{Ctx: ctx, Part: step},
		done: func(reply *kvdpb.PartReply, err error) {
			if !responded.Swap(true) {
				done(reply, err)
			}
		},
	}
	if member != f.id {
		m.req = Request{Ctx: context.Background(), Part: proto.CloneOf(step), Session: f.alive}
		context.AfterFunc(ctx, m.fail)
	}
	f.mu.Lock()
	intercept := f.intercept
	f.mu.Unlock()
	switch {
	case f.alive.Err() != nil:
		m.fail()
	case intercept != nil:
		intercept(m)
	default:
		m.deliver()
	}
}

func (f *fakeMember) Call(ctx context.Context, key []byte, step *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	r := f.ownerOf(key)
	if r == nil {
		return nil, &NotOwnerError{}
	}
	answers := make(chan answer, 1)
	f.Send(ctx, r.cfg.Member, r.Shard(), step, func(reply *kvdpb.PartReply, err error) { answers <- answer{&Reply{Part: reply}, err} })
	return awaitPart(ctx, answers)
}

// submit passes a transaction to the member's coordinator.
func (f *fakeMember) submit(req *Request) <-chan answer {
	answers := make(chan answer, 1)
	f.coordinator.Submit(coordinator.Request{Ctx: cmp.Or(req.Ctx, f.alive), Done: func(txn *pb.TxnResponse, revision int64, err error) {
		answers <- answer{&Reply{Txn: txn, Revision: revision}, err}
	}}, req.Txn)
	return answers
}

func awaitPart(ctx context.Context, answers <-chan answer) (*kvdpb.PartReply, error) {
	select {
	case a := <-answers:
		return cmp.Or(a.reply, &Reply{}).Part, a.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// step sends a recovery step to the owner of key.
func (h *storyHosts) step(ctx context.Context, key []byte, m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	r := h.ownerOf(key)
	if r == nil {
		return nil, &NotOwnerError{}
	}
	return awaitPart(ctx, forward(r, &Request{Ctx: ctx, Part: m}))
}

func (*storyHosts) Ledger() *crossshard.Ledger { return &crossshard.Ledger{} }

// HasQuorum implements TxnResolver.
func (h *storyHosts) HasQuorum(shard uint64) bool { return h.withoutQuorum.Load() != shard }

// Inquire implements TxnResolver.
func (h *storyHosts) Inquire(ctx context.Context, r *kvdpb.TxnRecord) (*kvdpb.PartReply, error) {
	h.inquiries.Add(1)
	return h.step(ctx, r.Anchor, &kvdpb.PartRequest{Txn: r.Txn, Step: &kvdpb.PartRequest_Inquire{Inquire: &kvdpb.PartInquire{Record: r}}})
}

// Settle implements TxnResolver.
func (h *storyHosts) Settle(ctx context.Context, r *kvdpb.TxnRecord) error {
	for _, p := range r.Participants {
		m := &kvdpb.PartRequest{Txn: r.Txn, Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{Revision: r.Revision}}}
		if _, err := h.step(ctx, p.Start, m); err != nil {
			return err
		}
	}
	return nil
}
