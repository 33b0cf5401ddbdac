package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// resumeTimeout is how long the files of an interrupted copy are kept, if the disk has space.
const resumeTimeout = 10 * time.Minute

// joinTimeout is how long an offer waits for Config.Joined.
const joinTimeout = 3 * time.Second

// inbox is the state of the copies that one replica receives.
type inbox struct {
	// turn is held while the replica's staged files are used. It guards handed, the index of the
	// newest copy that was passed to Raft since the replica started.
	turn   chan struct{}
	handed uint64
	// cancel ends the newest attempt.
	cancel atomic.Pointer[context.CancelFunc]
	// keepUntil is when to delete unused copies. It is nil if there are none.
	keepUntil atomic.Pointer[time.Time]
	// rejected describes the last stream that did not fit.
	rejected atomic.Pointer[rejectedStream]
}

func (in *inbox) keepFor(d time.Duration) {
	until := time.Now().Add(d)
	in.keepUntil.Store(&until)
}

// Offer implements kvdpb.CopiesServer.
func (c *copier) Offer(ctx context.Context, offer *kvdpb.CopyOffer) (*kvdpb.CopyOfferReply, error) {
	from, _ := peer.MemberFrom(ctx)
	chunks, ref, err := decodeOffer(offer, c.h.cfg.DeploymentID)
	if err != nil {
		c.h.transport.logDropped(from, err)
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if joined := c.h.cfg.Joined; joined != nil {
		select {
		case <-joined:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		case <-time.After(joinTimeout):
			return nil, status.Error(codes.Aborted, "the member has not caught up with the cluster state")
		}
	}
	r := c.h.replica(chunks[0].ShardID)
	switch {
	case r == nil || !r.ready.Load():
		return nil, status.Error(codes.Unavailable, "the replica is not ready for a copy")
	case r.id != chunks[0].ReplicaID || r.store == nil && !r.failed.Load():
		return nil, status.Error(codes.NotFound, ErrNotFound.Error())
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.ctx, cancel)()
	// An earlier attempt is from a former leader, or its connection is dead.
	if earlier := r.inbox.cancel.Swap(&cancel); earlier != nil {
		(*earlier)()
	}
	select {
	case r.inbox.turn <- struct{}{}:
		defer func() { <-r.inbox.turn }()
		c.tracker.Begin(r.shard, r.id, from, chunks[0].Index)
		if err = c.fetch(ctx, r, from, ref, offer.Files); err == nil {
			err = c.handOver(r, ref, chunks)
		}
		c.tracker.End(r.shard, err)
	case <-ctx.Done():
		err = ctx.Err()
	}
	switch code := status.Code(err); {
	case err == nil:
		return &kvdpb.CopyOfferReply{}, nil
	case errors.Is(err, transfer.ErrNoSpace):
		r.discardCopies()
		return nil, status.Error(codes.ResourceExhausted, err.Error())
	case r.ctx.Err() != nil, code == codes.Unavailable, code == codes.DeadlineExceeded:
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return nil, status.Error(codes.Aborted, err.Error())
}

// decodeOffer returns the chunks of an offer. They belong to one snapshot, which is a reference.
func decodeOffer(offer *kvdpb.CopyOffer, deployment uint64) (chunks []raftpb.Chunk, ref reference, err error) {
	if len(offer.Chunks) == 0 || len(offer.Chunks) > smallSnapshotChunks {
		return nil, ref, fmt.Errorf("%w: offer with %d chunks", errBatch, len(offer.Chunks))
	}
	for i, b := range offer.Chunks {
		c, err := decodeChunk(b, deployment)
		if err != nil {
			return nil, ref, err
		}
		chunks = append(chunks, c)
		if !sameSnapshot(&c, &chunks[0]) || c.ChunkId != uint64(i) || c.IsLastChunk() != (i == len(offer.Chunks)-1) {
			return nil, ref, fmt.Errorf("%w: chunk %d of an offer is out of place", errBatch, i)
		}
	}
	ref, ok := referenceIn(&chunks[0])
	if !ok || ref.index > chunks[0].Index {
		return nil, ref, fmt.Errorf("%w: offer without a valid reference", errBatch)
	}
	return chunks, ref, nil
}

func sameSnapshot(a, b *raftpb.Chunk) bool {
	return a.ShardID == b.ShardID && a.ReplicaID == b.ReplicaID && a.Index == b.Index
}

// fetch makes an offered checkpoint durable on this host. A broken replica needs no files: it takes
// the snapshot only to keep voting until it is replaced.
func (c *copier) fetch(ctx context.Context, r *replica, from uint64, ref reference, files []*kvdpb.CopyFile) error {
	if r.failed.Load() {
		return nil
	}
	defer r.inbox.keepFor(resumeTimeout)
	staging, err := r.store.Stage(ref.index, r.inbox.handed)
	if errors.Is(err, ErrFailed) {
		return nil
	} else if staging == nil {
		return err
	}
	conn, err := c.h.cfg.Mesh.Conn(from)
	if err != nil {
		return err
	}
	sender := kvdpb.NewCopiesClient(conn)
	err = c.receiver.Fetch(ctx, r.shard, staging, files, func(ctx context.Context, req *kvdpb.CopyRead) (*kvdpb.CopyPiece, error) {
		ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
		defer cancel()
		req.Group, req.Checkpoint = r.shard, ref.id
		return sender.Read(ctx, req)
	})
	if errors.Is(err, transfer.ErrNoSpace) && c.h.cfg.MustVote != nil && c.h.cfg.MustVote(r.shard) {
		c.h.log.Error("a replica that is needed for quorum has no space to catch up: it only votes until it is rebuilt",
			zap.Uint64("shard", r.shard), zap.Error(err))
		r.discardCopies()
		return nil
	}
	return err
}

// handOver passes a snapshot whose files are durable to Raft.
func (c *copier) handOver(r *replica, ref reference, chunks []raftpb.Chunk) error {
	for _, chunk := range chunks {
		if err := c.h.transport.takeChunk(chunk); err != nil {
			return err
		}
	}
	r.inbox.handed = max(r.inbox.handed, ref.index)
	// Raft ignores the snapshot if the replica has caught up in another way.
	r.inbox.keepFor(silenceTimeout)
	return nil
}

// discardIdleCopies deletes the replica's unused copies, unless a copy is running.
func (r *replica) discardIdleCopies() {
	select {
	case r.inbox.turn <- struct{}{}:
		r.discardCopies()
		<-r.inbox.turn
	default:
	}
}

// discardCopies requires inbox.turn.
func (r *replica) discardCopies() {
	r.inbox.keepUntil.Store(nil)
	if r.store == nil {
		return
	}
	if err := r.store.Discard(r.inbox.handed); err != nil {
		r.host.log.Warn("could not delete a partial replica copy", zap.Uint64("shard", r.shard), zap.Error(err))
	}
}

// stopCopies ends all copies of a replica, and waits until none writes to its directory.
func (r *replica) stopCopies() {
	r.cancel()
	r.holds.each(func(*hold) error { return ErrStopped })
	r.inbox.turn <- struct{}{}
}
