package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sort"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/extsort"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// A batch is sent at largeBatchBytes or smallBatchBytes (see job.batchBytes), or earlier if the
	// ranges that are being collected would together exceed bufferBytes.
	//
	// A store flushes a batch that exceeds its memtable as a whole, and the empty shards of a
	// restore have small memtables. For Kubernetes pods, large batches leave a fifth as many files,
	// and save a quarter of a member's CPU time.
	largeBatchBytes = 4 << 20
	smallBatchBytes = 1 << 20
	bufferBytes     = 64 << 20
	// The batches in flight hold at most inFlightBytes. Each counts as at least smallBatchBytes.
	inFlightBytes = 16 << 20
	leasesPerCall = 1024
)

// keyRange is a range of whole shards, with the batch that is being collected for it. One goroutine
// at a time adds to it.
type keyRange struct {
	keys *kvdpb.RestoreRange
	// reached is the revision up to which an earlier try has filled the range.
	reached int64
	events  []*kvdpb.HistoryEvent
	bytes   int64
	// busy holds a token while a batch is in flight, and forever after a batch has failed.
	busy chan struct{}
}

func newKeyRange(start []byte) *keyRange {
	return &keyRange{keys: &kvdpb.RestoreRange{Start: start}, busy: make(chan struct{}, 1)}
}

// loader is the second pass over the backup.
type loader struct {
	*job
	ranges   []*keyRange
	inFlight *semaphore.Weighted
	// failed is when the last batch failed, on the monotonic clock, or 0.
	failed atomic.Int64
	// calls are the batches in flight. ctx ends when one of them fails.
	calls *errgroup.Group
	ctx   context.Context
}

func (j *job) load(ctx context.Context, from *archive.Replay, ranges []*keyRange, leases []etcdfile.Lease) error {
	j.checkDisks(ctx)
	l := &loader{job: j, ranges: ranges, inFlight: semaphore.NewWeighted(inFlightBytes)}
	l.calls, l.ctx = errgroup.WithContext(ctx)
	l.calls.Go(func() error { return l.rows(from) })
	if err := l.calls.Wait(); err != nil {
		return err
	}
	for some := range slices.Chunk(leases, leasesPerCall) {
		batch := &kvdpb.RestoreBatch{Session: j.session.Load()}
		for _, one := range some {
			batch.Leases = append(batch.Leases, &kvdpb.StandbyLease{Id: one.ID, Ttl: min(one.TTL, lease.MaxTTL)})
		}
		if err := j.retry(ctx, func() error { return j.send(ctx, []*kvdpb.RestoreBatch{batch}) }); err != nil {
			return err
		}
	}
	return nil
}

// batchBytes returns the size of a batch while that many ranges are collected at once.
//
// A large batch is a stream of several messages. It does not pay if each stream costs a login, and
// it might not fit into a tenant's memory for requests.
func (j *job) batchBytes(ranges int) int64 {
	limit := int64(largeBatchBytes)
	if j.UsesPassword || j.before.Capabilities.GetTenantLimits() != nil {
		limit = min(smallBatchBytes, j.maxMessage()/2)
	}
	return min(limit, bufferBytes/int64(ranges))
}

func (l *loader) rows(from *archive.Replay) (err error) {
	limit := l.batchBytes(len(l.ranges))
	add := func(r *keyRange, rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		return l.add(r, limit, rev, kv)
	}
	if from.KeyOrder {
		err = l.sortBase(from)
	} else {
		err = from.ReadBase(l.ctx, l.route(add))
	}
	if err != nil {
		return err
	}
	if _, err = from.ReadLog(l.ctx, l.route(add)); err != nil {
		return err
	}
	for _, r := range l.ranges {
		err = cmp.Or(err, l.flush(r))
	}
	return err
}

// route returns a function that passes each row to use, unless the row's range already has it.
func (l *loader) route(use func(*keyRange, etcdfile.Revision, *etcdfile.KeyValue) error) func(etcdfile.Revision, *etcdfile.KeyValue) error {
	return func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		r := l.ranges[sort.Search(len(l.ranges), func(i int) bool { return bytes.Compare(l.ranges[i].keys.Start, kv.Key) > 0 })-1]
		if rev.Main <= r.reached {
			l.progress.done.Add(rowBytes(kv.Key, kv.Value))
			return nil
		}
		return use(r, rev, kv)
	}
}

// add adds a range's next row in revision order. It first sends the batch if the row begins a
// revision and would take the batch beyond limit.
func (l *loader) add(r *keyRange, limit int64, rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	size := rowBytes(kv.Key, kv.Value)
	if n := len(r.events); n > 0 && r.bytes+size > limit && r.events[n-1].Revision != rev.Main {
		if err := l.flush(r); err != nil {
			return err
		}
	}
	r.bytes += size
	r.events = append(r.events, &kvdpb.HistoryEvent{
		Revision: rev.Main, Sub: rev.Sub, Deleted: rev.Tombstone, Key: bytes.Clone(kv.Key), Value: bytes.Clone(kv.Value),
		Create: kv.Create, Version: kv.Version, Lease: kv.Lease,
	})
	return nil
}

// flush waits until the range's previous batch is written, and starts to send the next one.
func (l *loader) flush(r *keyRange) error {
	if len(r.events) == 0 {
		return nil
	}
	select {
	case r.busy <- struct{}{}:
	case <-l.ctx.Done():
		return l.ctx.Err()
	}
	if err := l.progress.awaitSpace(l.ctx); err != nil {
		return err
	}
	events, size := r.events, r.bytes
	r.events, r.bytes = nil, 0
	weight := min(max(size, smallBatchBytes), inFlightBytes)
	if err := l.inFlight.Acquire(l.ctx, weight); err != nil {
		return err
	}
	l.calls.Go(func() error {
		for len(events) > 0 {
			if err := l.retry(l.ctx, func() (err error) { events, err = l.sendSome(r.keys, events); return err }); err != nil {
				return err
			}
		}
		l.inFlight.Release(weight) // a failure ends l.ctx instead
		<-r.busy
		return nil
	})
	return nil
}

// sendSome imports the first revisions of a batch, and returns the others.
//
// It normally sends all of them. Soon after a failure, it sends only smallBatchBytes, because a
// slow connection that keeps breaking might never complete a large batch. A shard skips the
// revisions that it has, so it does not matter whether the failed call was applied.
func (l *loader) sendSome(keys *kvdpb.RestoreRange, events []*kvdpb.HistoryEvent) (rest []*kvdpb.HistoryEvent, err error) {
	failed := l.failed.Load()
	small := failed != 0 && timeutil.MonoSince(failed) < outageTimeout
	n, size := 0, int64(0)
	for ; n < len(events) && (!small || size < smallBatchBytes || events[n].Revision == events[n-1].Revision); n++ {
		size += rowBytes(events[n].Key, events[n].Value)
	}
	if err := l.send(l.ctx, l.messages(keys, events[:n])); err != nil {
		l.failed.Store(timeutil.MonoNow())
		return events, err
	}
	l.progress.done.Add(size)
	return events[n:], nil
}

// messages divides a range's batch into messages that the destination accepts.
func (l *loader) messages(keys *kvdpb.RestoreRange, events []*kvdpb.HistoryEvent) (parts []*kvdpb.RestoreBatch) {
	var used int64
	for _, e := range events {
		size := rowBytes(e.Key, e.Value)
		if used += size; parts == nil || used > l.maxMessage() {
			parts, used = append(parts, &kvdpb.RestoreBatch{Session: l.session.Load(), Range: keys}), size
		}
		last := parts[len(parts)-1]
		last.Events = append(last.Events, e)
	}
	return parts
}

// send imports one batch.
func (j *job) send(ctx context.Context, parts []*kvdpb.RestoreBatch) error {
	if len(parts) == 1 {
		// etcd's client logs in again for every stream, which costs a member a password hash. A
		// unary call reuses the token, and is the same on the wire as a stream of one message.
		return j.Conn.Invoke(ctx, kvdpb.RestoreAdmin_Import_FullMethodName, parts[0], &kvdpb.RestoreRangeStatus{})
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := j.admin.Import(ctx)
	if err != nil {
		return err
	}
	for _, part := range parts {
		if err := stream.Send(part); errors.Is(err, io.EOF) {
			break // the server has ended the call, and CloseAndRecv returns the reason
		} else if err != nil {
			return err // closing the stream would pass off part of a revision as complete
		}
	}
	_, err = stream.CloseAndRecv()
	return err
}

// maxSorted limits the sorted ranges that are being sent while the next one is read. It bounds the
// temporary disk space.
const maxSorted = 3

// sortBase imports a base snapshot that is in key order.
func (l *loader) sortBase(from *archive.Replay) error {
	group, ctx := errgroup.WithContext(l.ctx)
	group.SetLimit(maxSorted + 1)
	group.Go(func() error {
		var current *keyRange
		var sorter *extsort.Sorter
		var key, value []byte
		handOver := func() {
			if r, s := current, sorter; s != nil {
				group.Go(func() error { return cmp.Or(l.sendSorted(ctx, r, s), s.Close()) })
			}
			sorter = nil
		}
		err := from.ReadBase(ctx, l.route(func(r *keyRange, rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
			if r != current {
				handOver()
				dir, err := os.MkdirTemp(l.dir, "sort-")
				if err != nil {
					return err
				}
				current, sorter = r, extsort.New(extsort.Options{Dir: dir, Space: diskutil.ScratchDir(dir)})
			}
			key, value = etcdfile.AppendRevision(key[:0], rev), etcdfile.AppendKeyValue(value[:0], kv)
			if err := sorter.Add(key, value); err != nil {
				return fmt.Errorf("%w; set TMPDIR to a directory with more space", err)
			}
			return nil
		}))
		if err != nil && sorter != nil {
			return errors.Join(err, sorter.Close()) // an incomplete range must not be sent
		}
		handOver()
		return err
	})
	return group.Wait()
}

func (l *loader) sendSorted(ctx context.Context, r *keyRange, sorter *extsort.Sorter) error {
	limit := l.batchBytes(maxSorted)
	err := sorter.Sort(ctx, func(key, value []byte) error {
		rev, err := etcdfile.ParseRevision(key)
		if err != nil {
			return err
		}
		kv, err := etcdfile.ParseKeyValue(value)
		if err != nil {
			return err
		}
		return l.add(r, limit, rev, &kv)
	})
	if err != nil {
		return err
	}
	return l.flush(r) // otherwise every range would keep a large batch in memory
}
