package backup

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/s2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

const (
	// chunkBytes is the approximate size of one message.
	chunkBytes = 256 << 10
	// maxCompressedChunk limits what a receiver decompresses. Larger chunks are sent as they are.
	maxCompressedChunk = 16 << 20
	// chunkLeases is how many leases one message carries.
	chunkLeases = 4096
	// maxServedPins limits how many of this member's replicas other members can hold open (pinned)
	// for their snapshots at once.
	maxServedPins = 4096
)

// Register registers the services through which other members read this member's replicas. They
// must be served only on the peer port.
func (s *Saver) Register(r grpc.ServiceRegistrar) {
	kvdpb.RegisterBackupServer(r, &rowServer{saver: s, slots: make(chan struct{}, maxServedPins)})
	kvdpb.RegisterSurvivorsServer(r, survivorServer{saver: s})
}

type rowServer struct {
	kvdpb.UnimplementedBackupServer
	saver *Saver
	slots chan struct{}
	// paused maps the ticket of each paused stream to the channel that resumes it.
	paused  sync.Map
	tickets atomic.Uint64
}

// Rows implements kvdpb.BackupServer.
func (r *rowServer) Rows(req *kvdpb.RowsRequest, stream grpc.ServerStreamingServer[kvdpb.RowsChunk]) error {
	if req.Resume != 0 {
		resume, ok := r.paused.LoadAndDelete(req.Resume)
		if !ok {
			return status.Error(codes.Aborted, "kvd: the stream of rows has ended")
		}
		resume.(chan *kvdpb.RowsRequest) <- req
		return nil
	}
	if (req.Revision < 1 && req.Survivor == nil) || (len(req.Start) > 0 && !keyspace.Valid(req.Start)) {
		return status.Error(codes.InvalidArgument, "kvd: rows of no revision")
	}
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	default:
		return status.Error(codes.ResourceExhausted, "kvd: too many snapshots are being saved")
	}
	ctx := stream.Context()
	src, err := r.saver.openLocal(ctx, pinRequest{
		shard: req.Shard, generation: req.Generation, applied: req.Applied, revision: req.Revision,
		survivor: req.Survivor, wholeLog: req.WholeLog && req.Survivor != nil,
	})
	if err != nil {
		return status.Error(codes.Aborted, fmt.Sprintf("kvd: %v", err))
	}
	defer src.close()
	head := &kvdpb.RowsChunk{Start: src.span().Start, End: src.span().End, CompactRevision: src.compacted()}
	if req.Survivor != nil {
		head.Survivor = src.transactions().proto()
	}
	resumed, err := r.sendHead(head, stream)
	if err != nil {
		return err
	}
	history := req
	if req.Survivor != nil {
		history = resumed
		src.settle(resumed.Revision, resumed.CompactRevision, resumed.Committed)
	}
	return sendAll(ctx, src, req.Start, max(src.compacted(), min(history.CompactRevision, history.Revision)), func(c *kvdpb.RowsChunk) error {
		if len(c.Rows) <= maxCompressedChunk {
			//lint:ignore SA1019 members of earlier releases expect S2
			c.CompressedRows, c.Rows = s2.Encode(nil, c.Rows), nil
		}
		return stream.Send(c)
	})
}

// sendHead sends the first chunk. It then waits until the stream is resumed, and returns the
// request that has resumed it.
func (r *rowServer) sendHead(head *kvdpb.RowsChunk, stream grpc.ServerStreamingServer[kvdpb.RowsChunk]) (*kvdpb.RowsRequest, error) {
	resume := make(chan *kvdpb.RowsRequest, 1)
	head.Ticket = r.tickets.Add(1)
	r.paused.Store(head.Ticket, resume)
	defer r.paused.Delete(head.Ticket)
	if err := stream.Send(head); err != nil {
		return nil, err
	}
	select {
	case req := <-resume:
		return req, nil
	case <-stream.Context().Done():
		return nil, stream.Context().Err()
	}
}

// sendAll sends the leases and key versions of src in chunks. It begins at the given start key, and
// omits the history before the given compaction revision.
func sendAll(ctx context.Context, src source, start []byte, compact int64, send func(*kvdpb.RowsChunk) error) error {
	var buf []byte
	var leases []*kvdpb.LeaseRecord
	flush := func() error {
		if len(buf)+len(leases) == 0 {
			return nil
		}
		err := send(&kvdpb.RowsChunk{Leases: leases, Rows: buf})
		// Allocate a new buffer, because gRPC may still reference the one that was sent.
		buf, leases = make([]byte, 0, chunkBytes+chunkBytes/4), nil
		return err
	}
	err := src.read(ctx, start, compact, &sink{
		blocks: true,
		lease: func(l *kvdpb.LeaseRecord) error {
			leases = append(leases, &kvdpb.LeaseRecord{Id: l.GetId(), Ttl: l.GetTtl(), Revoking: l.GetRevoking()})
			if len(leases) < chunkLeases {
				return nil
			}
			return flush()
		},
		row: func(it *item) error {
			buf = appendItem(buf, it)
			if len(buf) < chunkBytes {
				return nil
			}
			return flush()
		},
	})
	if err == nil {
		err = flush()
	}
	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case errors.Is(err, mvcc.ErrCorrupt):
		return status.Error(codes.DataLoss, fmt.Sprintf("kvd: %v", err))
	case errors.Is(err, errSourceLost), errors.Is(err, shard.ErrClosed):
		return status.Error(codes.Aborted, fmt.Sprintf("kvd: %v", err))
	}
	return err
}
