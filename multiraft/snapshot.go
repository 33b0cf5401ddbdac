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

	"github.com/kvd-io/kvd/multiraft/peer"
)

// A Raft snapshot that contains the state is sent as a gRPC client stream of chunks, and
// acknowledged at the end. One that refers to a checkpoint is passed to the copier. Both use the
// members' gRPC connection instead of the one for Raft messages, so that they cannot delay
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
	c := &snapshotConnection{h: t.h, to: to}
	c.ctx, c.cancel = context.WithCancel(ctx)
	return c, nil
}

// snapshotConnection sends the chunks of one snapshot. The first chunk decides how.
type snapshotConnection struct {
	h      *Host
	to     uint64
	ctx    context.Context
	cancel context.CancelFunc
	// offered collects the chunks of a reference.
	offered []raftpb.Chunk
	// The remaining fields are for a stream. hold is nil once the stream is complete.
	stream grpc.ClientStream
	holds  *holds
	hold   *hold
}

// Close implements raftio.ISnapshotConnection.
func (c *snapshotConnection) Close() {
	c.cancel()
	if c.hold != nil {
		c.holds.finish(c.hold, false, errChunkRefused)
	}
}

// SendChunk implements raftio.ISnapshotConnection. For the last chunk, it returns only once the
// attempt has ended.
func (c *snapshotConnection) SendChunk(chunk raftpb.Chunk) error {
	if _, ok := referenceIn(&chunk); ok || c.offered != nil {
		c.offered = append(c.offered, chunk)
		if chunk.IsLastChunk() {
			ref, _ := referenceIn(&c.offered[0])
			c.h.copier.send(c.to, ref, c.offered)
		}
		return nil
	}
	defer time.AfterFunc(chunkTimeout, c.cancel).Stop()
	if c.stream == nil {
		if err := c.open(&chunk); err != nil {
			return fmt.Errorf("multiraft: opening a snapshot stream to member %016x: %w", c.to, err)
		}
	}
	if err := c.write(&chunk); err != nil {
		return err
	}
	c.h.Copies().Sent.Add(int64(len(chunk.Data)))
	if chunk.IsLastChunk() {
		c.holds.finish(c.hold, chunk.ChunkId >= smallSnapshotChunks, nil)
		c.hold = nil
	} else {
		c.holds.update(c.hold, func() error { c.hold.heardAt = time.Now(); return nil })
	}
	return nil
}

func (c *snapshotConnection) open(first *raftpb.Chunk) error {
	r := c.h.replica(first.ShardID)
	if r == nil {
		return ErrNotFound
	}
	c.holds = &r.holds
	c.hold, _ = r.holds.claim(0, first, c.to)
	cc, err := c.h.cfg.Mesh.Conn(c.to)
	if err == nil {
		c.stream, err = cc.NewStream(c.ctx, &chunkDesc.Streams[0], "/"+chunkService+"/"+chunkMethod)
	}
	return err
}

func (c *snapshotConnection) write(chunk *raftpb.Chunk) error {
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

// rejectedStream remembers that a stream needs at least the given space. A stream does not announce
// its size, so each retry would otherwise fill the disk again.
type rejectedStream struct {
	bytes int64
	at    time.Time
}

// incomingStream is a snapshot that Dragonboat spools to a file as it arrives.
type incomingStream struct {
	t    *transport
	from uint64
	// r is set by the first chunk. last is the last chunk that Dragonboat has accepted, if any.
	r     *replica
	last  *raftpb.Chunk
	bytes int64
}

// install is the gRPC handler that receives a snapshot's chunks.
func (t *transport) install(s grpc.ServerStream) (err error) {
	in := &incomingStream{t: t}
	in.from, _ = peer.MemberFrom(s.Context())
	defer func() { in.end(err) }()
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
			t.logDropped(in.from, err)
			return status.Error(codes.InvalidArgument, err.Error())
		}
		if err := in.take(&chunk); err != nil {
			t.h.log.Warn("snapshot chunk refused", zap.String("member", fmt.Sprintf("%016x", in.from)), zap.Uint64("shard", chunk.ShardID),
				zap.Uint64("replica", chunk.ReplicaID), zap.Uint64("chunk", chunk.ChunkId), zap.Error(err))
			return status.Error(codes.Aborted, err.Error())
		}
	}
}

func (in *incomingStream) take(chunk *raftpb.Chunk) error {
	c, size := in.t.h.copier, int64(len(chunk.Data))
	if _, withoutFiles := referenceIn(chunk); withoutFiles || in.last != nil && !sameSnapshot(chunk, in.last) {
		return errChunkRefused
	}
	if in.r == nil {
		r := c.h.replica(chunk.ShardID)
		if r == nil || r.id != chunk.ReplicaID {
			return ErrNotFound
		}
		in.r = r
		c.tracker.Begin(r.shard, r.id, in.from, chunk.Index)
	}
	c.tracker.Received.Add(size)
	// A small snapshot is always accepted. Without the cluster state, a member with a full disk
	// could not even raise its alarm.
	if chunk.ChunkId >= smallSnapshotChunks && size > 0 {
		if err := in.checkSpace(size); err != nil {
			return err
		}
	}
	if err := in.t.takeChunk(*chunk); err != nil {
		return err
	}
	in.last, in.bytes = chunk, in.bytes+size
	c.spooled.Add(size)
	c.tracker.Advance(in.r.shard, in.bytes, 0)
	return nil
}

// checkSpace fails unless the next chunk fits, and also the stores that will be built from all
// spooled streams. A store is about as large as its stream if the values do not compress.
func (in *incomingStream) checkSpace(size int64) error {
	c := in.t.h.copier
	if known := in.r.inbox.rejected.Load(); known != nil && time.Since(known.at) < resumeTimeout {
		if err := c.receiver.Fits(known.bytes - in.bytes); err != nil {
			return err
		}
	}
	err := c.receiver.Fits(c.spooled.Load() + 2*size)
	if err != nil {
		in.r.inbox.rejected.Store(&rejectedStream{2 * (in.bytes + size), time.Now()})
	}
	return err
}

func (in *incomingStream) end(err error) {
	if in.r == nil {
		return
	}
	c := in.t.h.copier
	c.spooled.Add(-in.bytes)
	if in.last != nil && in.last.IsLastChunk() {
		err = nil
	} else if in.last != nil {
		// Dragonboat would keep the partial file for 15 minutes. A premature end mark fails its
		// validation, which deletes the file now.
		mark := *in.last
		mark.ChunkId, mark.FileChunkId, mark.Data, mark.ChunkSize = mark.ChunkId+1, mark.ChunkId+1, nil, 0
		mark.ChunkCount, mark.FileChunkCount = raftpb.LastChunkCount, raftpb.LastChunkCount
		_ = in.t.takeChunk(mark)
	}
	c.tracker.End(in.r.shard, err)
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
