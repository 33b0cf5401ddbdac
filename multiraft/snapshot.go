package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// A Raft snapshot is sent as a gRPC client stream of chunks, and acknowledged at the end. It uses
// the members' gRPC connection instead of the connection for Raft messages, so that it cannot delay
// heartbeats.

const (
	chunkService = "kvd.raft.Snapshots"
	chunkMethod  = "Install"
	// chunkTimeout limits the time to send one chunk. The receiver's disk may slow the stream down
	// through flow control, but must not stall it.
	chunkTimeout = 60 * time.Second
)

var errChunkRefused = errors.New("multiraft: snapshot chunk refused by the receiver")

var chunkDesc = grpc.ServiceDesc{
	ServiceName: chunkService,
	HandlerType: (*any)(nil),
	Streams: []grpc.StreamDesc{{StreamName: chunkMethod, ClientStreams: true,
		Handler: func(srv any, s grpc.ServerStream) error { return srv.(*transport).install(s) }}},
}

// GetSnapshotConnection implements raftio.ITransport.
func (t *transport) GetSnapshotConnection(ctx context.Context, target string) (raftio.ISnapshotConnection, error) {
	to, err := t.member(target)
	if err != nil {
		return nil, err
	}
	cc, err := t.h.cfg.Mesh.Conn(to)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	watchdog := time.AfterFunc(chunkTimeout, cancel)
	stream, err := cc.NewStream(ctx, &chunkDesc.Streams[0], "/"+chunkService+"/"+chunkMethod)
	if err != nil {
		watchdog.Stop()
		cancel()
		return nil, fmt.Errorf("multiraft: opening a snapshot stream to member %016x: %w", to, err)
	}
	return &snapshotConnection{stream: stream, cancel: cancel, watchdog: watchdog}, nil
}

// snapshotConnection sends the chunks of one snapshot.
type snapshotConnection struct {
	stream   grpc.ClientStream
	cancel   context.CancelFunc
	watchdog *time.Timer
}

// Close implements raftio.ISnapshotConnection.
func (c *snapshotConnection) Close() {
	c.watchdog.Stop()
	c.cancel()
}

// SendChunk implements raftio.ISnapshotConnection. For the last chunk, it returns only once the
// receiver has the whole snapshot.
func (c *snapshotConnection) SendChunk(chunk raftpb.Chunk) error {
	c.watchdog.Reset(chunkTimeout)
	b, err := chunk.Marshal()
	if err != nil {
		return fmt.Errorf("multiraft: encoding a snapshot chunk: %w", err)
	}
	if err := c.stream.SendMsg(wrapperspb.Bytes(b)); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("multiraft: sending a snapshot chunk: %w", err)
	} else if err == nil && !chunk.IsLastChunk() {
		return nil
	}
	// Either this was the last chunk, or the receiver has ended the stream. Read the stream's
	// status.
	if err := c.stream.CloseSend(); err != nil {
		return fmt.Errorf("multiraft: ending a snapshot stream: %w", err)
	}
	if err := c.stream.RecvMsg(&wrapperspb.BytesValue{}); err != nil {
		return fmt.Errorf("multiraft: snapshot not taken: %w", err)
	}
	return nil
}

// install is the gRPC handler that receives a snapshot's chunks.
func (t *transport) install(s grpc.ServerStream) (err error) {
	var group uint64
	var done int64
	defer func() { t.h.copies.End(group, err) }()
	from, _ := peer.MemberFrom(s.Context())
	for {
		var m wrapperspb.BytesValue
		err := s.RecvMsg(&m)
		if errors.Is(err, io.EOF) {
			return s.SendMsg(&wrapperspb.BytesValue{})
		}
		if err != nil {
			return err
		}
		chunk, err := decodeChunk(m.Value, t.h.cfg.DeploymentID)
		if err != nil {
			t.logDropped(from, err)
			return status.Error(codes.InvalidArgument, err.Error())
		}
		if err := t.takeChunk(chunk); err != nil {
			t.h.log.Warn("snapshot chunk refused", zap.String("member", fmt.Sprintf("%016x", from)), zap.Uint64("shard", chunk.ShardID),
				zap.Uint64("replica", chunk.ReplicaID), zap.Uint64("chunk", chunk.ChunkId), zap.Error(err))
			return status.Error(codes.Aborted, err.Error())
		}
		if group == 0 {
			group = chunk.ShardID
			t.h.copies.Begin(group, chunk.ReplicaID, from)
		}
		done += int64(len(m.Value))
		t.h.copies.Received.Add(int64(len(m.Value)))
		t.h.copies.Advance(group, done, 0)
	}
}

func (t *transport) takeChunk(chunk raftpb.Chunk) (err error) {
	t.gate.RLock()
	defer t.gate.RUnlock()
	if t.gate.closed {
		return ErrStopped
	}
	if !t.h.runs(chunk.ShardID, chunk.ReplicaID) {
		return ErrNotFound
	}
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", errChunkRefused, r)
		}
	}()
	if !t.chunks(chunk) {
		return errChunkRefused
	}
	return nil
}

// Copies returns the progress of the replica copies that this host receives, and its byte counters.
func (h *Host) Copies() *transfer.Tracker { return &h.copies }

// SnapshotAdvancedAt returns when a snapshot that this host receives for a shard last made
// progress; the zero time if there has been none recently.
func (h *Host) SnapshotAdvancedAt(shard uint64) time.Time { return h.copies.AdvancedAt(shard) }
