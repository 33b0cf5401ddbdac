package filter

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/multiraft/quiesce"
)

// Config holds the settings and callbacks that the message filters need from multiraft.Host. No
// callback may block.
type Config struct {
	// Heartbeat is the configured heartbeat interval. Tick is the interval at which leaders
	// actually send heartbeats. IdleAfter is how long a Raft group's heartbeats must stay unchanged
	// before the filters start to drop some of them.
	Heartbeat, Tick, Election, IdleAfter time.Duration
	PreVote                              bool

	Mesh Mesh
	Log  func() Log
	// Ticks returns the number of the current tick.
	Ticks func() uint64
	// Replica returns the local replica of a shard, or nil. Tracker returns its quiescence state,
	// or nil if there is no replica or the shard belongs to the host cluster.
	Replica func(shard uint64) *Replica
	Tracker func(shard uint64) *quiesce.Tracker
	// Leader returns the leader that a shard's local replica knows (multiraft's Host.Leader). Home
	// returns the member that hosts a replica (multiraft's Config.Home).
	Leader func(shard uint64) (replica, term uint64, known bool)
	Home   func(shard, replica uint64) (member uint64, known bool)
	// Silent reports whether a member that is still connected has sent nothing for so long that
	// another leader may be elected.
	Silent func(member uint64) bool
	// Paused is multiraft's Config.Paused. It may be nil.
	Paused func(shard uint64) bool
	// Deliver passes a message that a filter has withheld to its local replica.
	Deliver func(raftpb.Message)
	// OnTransfer is called when a leader asks the local replica of a shard to take over.
	OnTransfer func(shard uint64)
	// OnForgotten is called when a local log ends before an entry that its replica has
	// acknowledged.
	OnForgotten func(shard, last, acknowledged uint64)
}

// Mesh is the part of peer.Mesh that the filters use.
type Mesh interface {
	Connected(member uint64, ch peer.Channel) (since time.Time, err error)
	Lost(member uint64, ch peer.Channel) bool
}

// Log is the part of logstore.Store that the filters use.
type Log interface {
	Last(shard, replica uint64) (uint64, error)
	HoldAppend(*raftpb.Message) <-chan struct{}
	HoldAck(m *raftpb.Message, deliver func(raftpb.Message)) bool
	DeniesVote(*raftpb.Message) bool
}

// Replica holds the state that the message filters keep for one local replica.
type Replica struct {
	ID      uint64
	Leading func() bool

	held    held
	lagging laggingFollowers
	// checkedCommit is the last commit index from a heartbeat that reportForgottenEntries has
	// checked against the local log and accepted.
	checkedCommit atomic.Uint64
}

// Batch is the messages of one frame to or from a member. Filters pass it by value, because a
// pointer would escape to the heap.
type Batch struct {
	Messages []raftpb.Message
	Member   uint64
	Now      time.Time
	// NewSender is set if the batch has a message from a replica whose address Dragonboat may not
	// know yet.
	NewSender bool
	// Err is why an outgoing batch cannot be sent, or why an incoming message was rejected.
	Err error
}

// without removes the messages for which drop returns true, in place. It calls drop once for each
// message, in order.
func (b Batch) without(drop func(*raftpb.Message) bool) Batch {
	kept := 0
	for i := range b.Messages {
		if drop(&b.Messages[i]) {
			continue
		}
		if kept != i {
			b.Messages[kept] = b.Messages[i]
		}
		kept++
	}
	clear(b.Messages[kept:])
	b.Messages = b.Messages[:kept]
	return b
}

// Chain holds the filter state of one host. It is safe for concurrent use.
type Chain struct {
	Backlog Backlog
	// Heartbeats counts the heartbeats that were sent, and Withheld the heartbeats of idle groups
	// that were dropped. Injected counts the messages that the filters have generated (see Due).
	// Deferred counts the appends whose entries were stripped because the backlog was full.
	Heartbeats, Withheld, Injected, Deferred atomic.Uint64

	ctx        context.Context
	cfg        Config
	lost       lostAppends
	heartbeats receivedHeartbeats
	preVotes   sentPreVotes
	senders    senders
}

// NewChain returns the filters of a host. Filters stop waiting when ctx ends.
func NewChain(ctx context.Context, cfg Config) *Chain {
	c := &Chain{ctx: ctx, cfg: cfg, Backlog: Backlog{Limit: maxBacklog}}
	c.lost.members = map[uint64]map[replicaKey]lostAppend{}
	c.heartbeats.members = map[uint64]*memberHeartbeats{}
	c.preVotes.shards = map[uint64]preVote{}
	c.senders.shards = map[uint64]map[uint64]uint64{}
	return c
}

// Receive filters a batch of incoming messages. The connection's reader goroutine calls it. The
// caller delivers the messages in the returned batch even if that batch's Err field is set.
func (c *Chain) Receive(b Batch) Batch {
	for i := len(filters) - 1; i >= 0 && len(b.Messages) > 0; i-- {
		if receive := filters[i].receive; receive != nil {
			b = receive(c, b)
		}
	}
	// Dragonboat learns a sender's address only from a message that passes all filters. Without the
	// leader's address, a joining replica could never respond.
	if b.NewSender {
		c.recordSenders(b)
	}
	return b
}

// Due returns the messages that the filters generate for local replicas, such as replayed
// heartbeats. The transport calls it once per tick and delivers the messages.
func (c *Chain) Due(now time.Time) (all []raftpb.Message) {
	for _, f := range slices.Backward(filters[:]) {
		if f.inject != nil {
			all = append(all, f.inject(c, now)...)
		}
	}
	c.Injected.Add(uint64(len(all)))
	return all
}

// Forget releases the filters' state for a shard whose replica has stopped. Config.Replica must
// already return nil for that shard.
func (c *Chain) Forget(shard uint64) {
	c.heartbeats.forget(shard)
	c.preVotes.forget(shard)
	c.senders.forget(shard)
}

// ConnectionLost must be called when a raft connection to or from a member has closed.
func (c *Chain) ConnectionLost(member uint64) {
	c.heartbeats.mu.Lock()
	defer c.heartbeats.mu.Unlock()
	delete(c.heartbeats.members, member)
}

// unreachable reports whether there is no raft connection to or from a member.
func (c *Chain) unreachable(member uint64) bool { return c.cfg.Mesh.Lost(member, peer.ChannelRaft) }

// Link holds the filter state of one of Dragonboat's connections to a member. Only that
// connection's sender goroutine uses it.
type Link struct {
	chain *Chain
	// The field since is when the underlying network connection was established. The fields below
	// it describe what was sent on that connection.
	since      time.Time
	appends    map[uint64]sentMessage
	acks       map[replicaKey]sentMessage
	heartbeats map[replicaKey]sentHeartbeat
	// lastSent is when any message was last sent. lastSweep is when old entries were last deleted
	// from the heartbeats map.
	lastSent, lastSweep time.Time
}

type replicaKey struct{ shard, replica uint64 }

// NewLink returns the filters for a new connection.
func (c *Chain) NewLink() *Link {
	return &Link{
		chain: c, appends: map[uint64]sentMessage{}, acks: map[replicaKey]sentMessage{}, heartbeats: map[replicaKey]sentHeartbeat{},
	}
}

// Send filters outgoing messages. If Err is set in the result, the caller must send nothing.
func (l *Link) Send(b Batch) Batch {
	for i := 0; i < len(filters) && b.Err == nil; i++ {
		if send := filters[i].send; send != nil {
			b = send(l, b)
		}
	}
	return b
}
