package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/klauspost/compress/s2"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// source reads one shard for a snapshot. It is a fixed (pinned) view of a replica that has all
// writes up to the snapshot's revision.
type source interface {
	span() keyspace.Span
	// compacted returns the first revision for which the source has complete history.
	compacted() int64
	// read passes the shard's leases to the given sink, followed by the versions of all keys from
	// the given start key on. It omits the history before the revision "compact". That revision
	// must be at least the one that source.compacted returns. read is called only once.
	read(ctx context.Context, start []byte, compact int64, to *sink) error
	close()
}

// sink holds the callbacks that receive a shard's leases and key versions during a snapshot.
type sink struct {
	// lease receives each lease record. Leases have no revision, so the records show the leases as
	// of roughly the time when the replica was opened for reading.
	lease func(*kvdpb.LeaseRecord) error
	// row receives rows in key order, with the newest version of each key first.
	row func(*item) error
	// blocks is set if row may wait for a long time, for example for a backup's storage.
	blocks bool
}

// errSourceLost means that a source became unavailable before it was fully read. The save can
// continue from another replica.
var errSourceLost = errors.New("the replica that was being read became unavailable")

// pinRequest describes the state that a replica must reach before a snapshot reads it. The replica
// must have all writes up to the requested revision. That is the case once it has applied the Raft
// index in the field "applied", and its descriptor has the requested generation. Generation 0
// matches any descriptor.
type pinRequest struct {
	shard               uint64
	generation, applied uint64
	revision            int64
	// compact is the oldest revision of history that remote replicas send, even if they still have
	// older history.
	compact int64
	// survivor is set for a snapshot without quorum, which reads these keys of the replica as it
	// is. wholeLog then includes the Raft entries that the replica has not applied.
	survivor *kvdpb.KeySpan
	wholeLog bool
}

// localSource reads a replica of this member.
type localSource struct {
	pin     *shard.Pinned
	request pinRequest
	keys    keyspace.Span
	// txns is set only for a snapshot without quorum.
	txns *shardTxns
	// release, if set, deletes the temporary replica that is pinned.
	release func()
	// pending holds the writes of committed cross-shard transactions that the replica has not
	// applied yet. The snapshot includes these writes as if they were applied. The field is set
	// only for a snapshot without quorum. Such a snapshot always reads a shard from its first key.
	pending []pendingPart
}

func (s *Saver) openLocal(ctx context.Context, w pinRequest) (survivorSource, error) {
	r, ok := s.cfg.Replicas.Replica(w.shard)
	if !ok {
		return nil, fmt.Errorf("no replica of shard %d on this member", w.shard)
	}
	if w.wholeLog {
		src, err := s.openWholeLog(ctx, r, w)
		if src != nil {
			return src, nil
		}
		if err != nil {
			s.cfg.Logger.Warn("cannot apply the end of a replica's Raft log; the snapshot has only the entries that the replica has applied",
				zap.Uint64("shard", w.shard), zap.Error(err))
		}
	}
	src, err := pinReplica(ctx, r, w)
	if err != nil {
		return nil, err
	}
	return src, nil
}

func pinReplica(ctx context.Context, r *shard.Replica, w pinRequest) (*localSource, error) {
	pin, err := r.Pin(ctx, w.generation, w.applied, w.revision)
	if err != nil {
		return nil, err
	}
	src := &localSource{pin: pin, request: w, keys: pin.Span()}
	if w.survivor != nil {
		src.keys = spanOf(w.survivor)
		if src.txns, err = loadTxns(pin, src.keys); err != nil {
			pin.Close()
			return nil, fmt.Errorf("shard %d: %w", w.shard, err)
		}
	}
	return src, nil
}

func (l *localSource) span() keyspace.Span { return l.keys }

func (l *localSource) compacted() int64 { return l.pin.CompactRevision() }

func (l *localSource) close() {
	l.pin.Close()
	if l.release != nil {
		l.release()
	}
}

func (l *localSource) read(ctx context.Context, start []byte, compact int64, to *sink) error {
	err := l.leases(to.lease)
	if err == nil && to.blocks && len(l.pending) == 0 {
		err = l.rowsInBatches(ctx, start, compact, to)
	} else if err == nil {
		err = l.rows(ctx, start, compact, to)
	}
	if errors.Is(err, mvcc.ErrClosed) {
		return errors.Join(errSourceLost, err)
	}
	return err
}

func (l *localSource) leases(fn func(*kvdpb.LeaseRecord) error) error {
	sn := l.pin.NewSnapshot()
	defer sn.Close()
	return shardstate.ScanLeases(sn, l.keys, func(_, b []byte) error {
		record := &kvdpb.LeaseRecord{}
		if err := proto.Unmarshal(b, record); err != nil {
			return fmt.Errorf("decode lease: %w", err)
		}
		return fn(record)
	})
}

// batchBytes is how much rowsInBatches reads at once. The versions of one key may extend a batch to
// maxBatchBytes.
const (
	batchBytes    = 1 << 20
	maxBatchBytes = 16 << 20
)

var errBatchFull = errors.New("the batch is full")

// rowsInBatches is like rows, but closes its iterator before it passes rows on. An open iterator
// retains memtables, and keeps the replica from stopping.
func (l *localSource) rowsInBatches(ctx context.Context, start []byte, compact int64, to *sink) error {
	var batch, key []byte
	flush := func() error {
		rows := batch
		batch = batch[:0]
		return eachItem(rows, to.row)
	}
	collect := &sink{row: func(it *item) error {
		if !bytes.Equal(it.key, key) {
			key = append(key[:0], it.key...)
			if len(batch) >= batchBytes {
				return errBatchFull
			}
		}
		if batch = appendItem(batch, it); len(batch) >= maxBatchBytes {
			return flush()
		}
		return nil
	}}
	for ; ; start = bytes.Clone(key) {
		err := l.rows(ctx, start, compact, collect)
		if err != nil && !errors.Is(err, errBatchFull) {
			return err
		}
		if failure := flush(); failure != nil || err == nil {
			return failure
		}
	}
}

func (l *localSource) rows(ctx context.Context, start []byte, compact int64, to *sink) error {
	sn := l.pin.NewSnapshot()
	defer sn.Close()
	span := l.keys.Intersect(keyspace.Span{Start: start, End: keyspace.UserEnd()})
	pending, err := pendingVersions(sn, l.pending, l.request.revision)
	if err != nil {
		return err
	}
	pending = slices.DeleteFunc(pending, func(v mvcc.Version) bool { return !span.Contains(v.Key) })
	var it item
	emit := func(v *mvcc.Version) error {
		if !it.set(v) {
			return nil
		}
		return to.row(&it)
	}
	emitPending := func(upto []byte) (err error) {
		for ; err == nil && len(pending) > 0 && bytes.Compare(pending[0].Key, upto) <= 0; pending = pending[1:] {
			err = emit(&pending[0])
		}
		return err
	}
	err = sn.Versions(ctx, span, compact, l.request.revision, func(v *mvcc.Version) error {
		if err := emitPending(v.Key); err != nil {
			return err
		}
		return emit(v)
	})
	if err != nil {
		return err
	}
	return emitPending(span.End)
}

// remoteSource reads a replica of another member.
type remoteSource struct {
	stream interface {
		Recv() (*kvdpb.RowsChunk, error)
	}
	cancel context.CancelFunc
	head   *kvdpb.RowsChunk
	client kvdpb.BackupClient
	// resumption is the request that resumes the stream.
	resumption *kvdpb.RowsRequest
}

// openRemote opens a stream that reads another member's replica, beginning at the key start. It
// returns once that member has pinned the replica. attempt limits this call, and ctx limits the
// lifetime of the source.
func (s *Saver) openRemote(ctx, attempt context.Context, member uint64, w pinRequest, start []byte) (survivorSource, error) {
	conn, err := s.cfg.Cluster.Conn(member)
	if err != nil {
		return nil, err
	}
	// Do not defer cancel, because the stream must stay open after this function returns. The
	// returned source keeps the cancel function.
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(attempt, cancel)
	defer stop()
	client := kvdpb.NewBackupClient(conn)
	stream, err := client.Rows(ctx, &kvdpb.RowsRequest{
		Shard: w.shard, Generation: w.generation, Applied: w.applied, Revision: w.revision, Start: start, CompactRevision: w.compact,
		Pause: true, Compress: true, Survivor: w.survivor, WholeLog: w.wholeLog,
	})
	if err != nil {
		cancel()
		return nil, err
	}
	head, err := stream.Recv()
	if err == nil && !stop() {
		err = attempt.Err() // the attempt ended just as the stream opened, and has canceled it
	}
	if err == nil && (len(head.Rows)+len(head.Leases) > 0 || head.CompactRevision < 0 ||
		w.survivor == nil && head.CompactRevision > w.revision || w.survivor != nil && head.Survivor == nil) {
		err = errBadRows
	}
	if err != nil {
		cancel()
		return nil, err
	}
	return &remoteSource{stream: stream, cancel: cancel, head: head, client: client, resumption: &kvdpb.RowsRequest{Resume: head.Ticket}}, nil
}

func (r *remoteSource) span() keyspace.Span {
	return keyspace.Span{Start: r.head.Start, End: r.head.End}
}

func (r *remoteSource) compacted() int64 { return r.head.CompactRevision }

func (r *remoteSource) close() { r.cancel() }

func (r *remoteSource) read(ctx context.Context, _ []byte, _ int64, to *sink) error {
	stop := context.AfterFunc(ctx, r.cancel)
	defer stop()
	if err := r.resume(ctx); err != nil {
		return errors.Join(errSourceLost, err)
	}
	var buffer []byte
	for {
		chunk, err := r.stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && status.Code(err) == codes.DataLoss:
			return err
		case err != nil:
			return errors.Join(errSourceLost, err)
		}
		for _, l := range chunk.Leases {
			if l.GetId() == 0 {
				return errBadRows
			}
			if err := to.lease(l); err != nil {
				return err
			}
		}
		rows := chunk.Rows
		if len(chunk.CompressedRows) > 0 {
			if size, err := s2.DecodedLen(chunk.CompressedRows); err != nil || size > maxCompressedChunk {
				return errBadRows
			}
			if buffer, err = s2.Decode(buffer[:cap(buffer)], chunk.CompressedRows); err != nil {
				return errors.Join(errBadRows, err)
			}
			rows = buffer
		}
		if err := eachItem(rows, to.row); err != nil {
			return err
		}
	}
}

// resume makes the other member start sending.
func (r *remoteSource) resume(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pinTimeout)
	defer cancel()
	call, err := r.client.Rows(ctx, r.resumption)
	if err != nil {
		return err
	}
	if _, err := call.Recv(); !errors.Is(err, io.EOF) {
		return cmp.Or(err, errBadRows)
	}
	return nil
}
