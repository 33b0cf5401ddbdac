package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/filter"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// connectTimeout is how long the first raft messages to a member wait for the dial.
const connectTimeout = 500 * time.Millisecond

// transport passes Dragonboat's Raft messages through package filter, and sends and receives them
// on the peer network (peer.Mesh). It also implements Dragonboat's transport factory, which returns
// the transport itself.
type transport struct {
	h *Host

	messages raftio.MessageHandler
	chunks   raftio.ChunkHandler

	// injector tracks the goroutine that runs injectDue, from Start until stop is closed.
	injector sync.WaitGroup
	stop     chan struct{}

	// The lock gate is read-locked during each call of Dragonboat's handlers t.messages and
	// t.chunks. It keeps the transport from closing during such a call, because Dragonboat releases
	// the handlers' resources once the transport is closed.
	gate struct {
		sync.RWMutex
		closed bool
	}
	// warned is the set of members whose dropped messages have been logged as an error.
	warned sync.Map
}

var (
	_ config.TransportFactory = (*transport)(nil)
	_ raftio.ITransport       = (*transport)(nil)
)

func (h *Host) newFilters() *filter.Chain {
	return filter.NewChain(h.ctx, filter.Config{
		Heartbeat: h.cfg.Heartbeat, Tick: h.cfg.tick(), Election: h.cfg.Election, IdleAfter: h.cfg.idleAfter, PreVote: h.cfg.PreVote,
		Mesh: h.cfg.Mesh, Ticks: h.clock.ticks.Load, Tracker: h.tracker, Leader: h.Leader, Home: h.cfg.Home, OnTransfer: h.retryTransfer,
		Log:         func() filter.Log { return h.logs.Load() },
		OnForgotten: h.reportForgotten, Paused: h.cfg.Paused, Silent: h.failover.silence.permitsVotes,
		// The error is ignored, because Raft tolerates the loss of a message.
		Deliver: func(m raftpb.Message) { _ = h.transport.inject(m) },
		Replica: func(shard uint64) *filter.Replica {
			if r := h.replica(shard); r != nil {
				return &r.filters
			}
			return nil
		},
	})
}

// reportForgotten stops the member because its Raft log lacks entries that the member has
// acknowledged. It must not wait for the shutdown: it runs on a connection's reader goroutine, and
// the shutdown waits for that goroutine.
func (h *Host) reportForgotten(shard, last, acknowledged uint64) {
	stop := h.cfg.OnFatal
	if stop == nil {
		stop = h.end
	}
	stop(fmt.Errorf("%w: the log of shard %d ends at entry %d, but this member has acknowledged entry %d "+
		"(see docs/recovery.md#restore-from-volume-snapshots)", ErrLogLost, shard, last, acknowledged))
}

// Create implements config.TransportFactory.
func (t *transport) Create(_ config.NodeHostConfig, messages raftio.MessageHandler, chunks raftio.ChunkHandler) raftio.ITransport {
	t.messages, t.chunks = messages, chunks
	return t
}

// Validate implements config.TransportFactory.
func (t *transport) Validate(addr string) bool {
	_, ok := parseAddress(addr)
	return ok
}

// Name implements raftio.ITransport.
func (t *transport) Name() string { return "kvd-peer-mesh" }

// Start implements raftio.ITransport.
func (t *transport) Start() error {
	t.h.cfg.Mesh.Handle(peer.ChannelRaft, t.receive)
	t.h.cfg.Mesh.NotifyDown(func(member uint64, ch peer.Channel) {
		if ch == peer.ChannelRaft {
			t.h.filters.ConnectionLost(member)
			t.h.failover.connectionLost(member)
		}
	})
	t.h.cfg.Mesh.NotifyAccepted(func(member uint64, ch peer.Channel) {
		// The member shares a group with this one, but may have no vote in it.
		if ch == peer.ChannelRaft {
			t.h.cfg.Mesh.Keep(member)
		}
	})
	t.injector.Go(t.injectDue)
	return nil
}

// Close implements raftio.ITransport. It leaves the mesh open.
func (t *transport) Close() error {
	t.gate.Lock()
	closed := t.gate.closed
	t.gate.closed = true
	t.gate.Unlock()
	if !closed {
		close(t.stop)
	}
	t.injector.Wait()
	return nil
}

// injectDue delivers the messages that the filters generate, once per tick.
func (t *transport) injectDue() {
	tick := time.NewTicker(t.h.cfg.tick())
	defer tick.Stop()
	for {
		select {
		case <-t.stop:
			return
		case <-tick.C:
		}
		if all := t.h.filters.Due(time.Now()); len(all) > 0 {
			if err := t.inject(all...); err != nil && !errors.Is(err, ErrStopped) {
				t.h.log.Error("heartbeats could not be repeated", zap.Error(err))
			}
		}
	}
}

func (t *transport) closed() bool {
	t.gate.RLock()
	defer t.gate.RUnlock()
	return t.gate.closed
}

// GetConnection implements raftio.ITransport. It succeeds even if the member is not connected, and
// so do later sends. An error would make Dragonboat drop all messages to the member for 0.5 to 1.5
// seconds. A restarted member would then accept clients before its replicas could catch up.
func (t *transport) GetConnection(ctx context.Context, target string) (raftio.IConnection, error) {
	to, err := t.member(target)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if err := t.h.cfg.Mesh.WaitConnected(ctx, to, peer.ChannelRaft); errors.Is(err, peer.ErrClosed) {
		return nil, err
	}
	return &connection{t: t, to: to, filters: t.h.filters.NewLink()}, nil
}

// member parses the Raft address of a new connection, and returns the member ID in it. It also
// makes Dragonboat's circuit breaker for that address use the monotonic clock. That is done here
// because it must happen before any connection to the address can fail.
func (t *transport) member(target string) (uint64, error) {
	// After a failure, Dragonboat's circuit breaker drops all messages to the target for about a
	// second. Make it use the monotonic clock. If it used the wall clock and that clock were set
	// back, it would keep dropping messages for that much longer.
	t.h.engine.MakeBreakerMonotonic(target)
	to, ok := parseAddress(target)
	if !ok {
		return 0, fmt.Errorf("multiraft: raft address %q", target)
	}
	if t.closed() {
		return 0, ErrStopped
	}
	return to, nil
}

// connection is one of Dragonboat's logical connections to a member, and sends the messages of some
// of the shards. All logical connections to a member share one network connection
// (peer.ChannelRaft). Dragonboat uses a connection from one goroutine at a time.
type connection struct {
	t       *transport
	to      uint64
	filters *filter.Link
}

// Close implements raftio.IConnection.
func (c *connection) Close() {}

// SendMessageBatch implements raftio.IConnection. It encodes the batch before it returns, because
// Dragonboat reuses the entries. Without a connection the messages are lost, which raft tolerates.
func (c *connection) SendMessageBatch(batch raftpb.MessageBatch) error {
	if c.t.closed() {
		return ErrStopped
	}
	out := c.filters.Send(filter.Batch{Messages: batch.Requests, Member: c.to, Now: time.Now()})
	if out.Err == nil && len(out.Messages) > 0 {
		// Omit the source address, because the receiver knows the sender from the handshake.
		batch.Requests, batch.SourceAddress = out.Messages, ""
		if out.Err = c.t.h.cfg.Mesh.SendWith(c.to, peer.ChannelRaft, batch.Size(), batch.MarshalTo); out.Err != nil {
			c.filters.SendFailed(out)
		}
	}
	if errors.Is(out.Err, peer.ErrNotConnected) {
		return nil
	}
	return out.Err
}

// receive handles one frame of raft messages. The mesh calls it on the connection's reader.
func (t *transport) receive(from uint64, frame []byte) {
	batch, err := decodeBatch(frame, t.h.cfg.DeploymentID)
	if err != nil {
		t.logDropped(from, err)
		return
	}
	in := t.h.filters.Receive(filter.Batch{Messages: batch.Requests, Member: from, Now: time.Now()})
	if in.Err != nil {
		t.logDropped(from, in.Err)
	}
	if len(in.Messages) == 0 {
		return
	}
	t.h.copier.heard(in.Messages, in.Now)
	// Set the source address only if the batch has the first message from some remote replica.
	// Setting it always would be wasteful, because Dragonboat then updates its address registry for
	// each message of the batch.
	batch.Requests, batch.SourceAddress = in.Messages, ""
	if in.NewSender {
		batch.SourceAddress = address(from)
	}
	if err := t.deliver(batch); err != nil && !errors.Is(err, ErrStopped) {
		t.logDropped(from, err)
	}
}

// inject delivers messages to local replicas as if they had arrived. It bypasses the filters.
func (t *transport) inject(all ...raftpb.Message) error {
	return t.deliver(raftpb.MessageBatch{DeploymentId: t.h.cfg.DeploymentID, BinVer: raftio.TransportBinVersion, Requests: all})
}

// deliver passes messages to Dragonboat, and drops them if Dragonboat panics.
//
// Dragonboat panics if messages of one replica come from two different members. That can happen
// only if a wrong member has sent messages in the replica's name, before the Raft log recorded
// which member really hosts the replica.
func (t *transport) deliver(batch raftpb.MessageBatch) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("multiraft: raft messages refused: %v", r)
		}
	}()
	t.gate.RLock()
	defer t.gate.RUnlock()
	if t.gate.closed {
		return ErrStopped
	}
	t.h.withQueueSpace(batch, t.messages)
	return nil
}

// logDropped logs that a member's Raft messages were dropped: at the error level the first time for
// each member, and at the debug level afterward.
func (t *transport) logDropped(from uint64, err error) {
	level := zap.ErrorLevel
	if _, again := t.warned.LoadOrStore(from, true); again {
		level = zap.DebugLevel
	}
	t.h.log.Log(level, "raft messages of a peer dropped", zap.String("member", fmt.Sprintf("%016x", from)), zap.Error(err))
}
