package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"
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
		if c.offered = append(c.offered, chunk); chunk.IsLastChunk() {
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
