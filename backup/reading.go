package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxReopens limits how many times the read of one shard may fail over to another replica.
const maxReopens = 16

// errSpanEnd stops the read of a replica that has more keys than are wanted from it.
var errSpanEnd = errors.New("end of the key range")

// storeReader reads the pinned shards one at a time, in key order.
type storeReader struct {
	*Saver
	*pinned
	leases *leaseCollector
	row    func(shard uint64, it *item) error
	// blocks is sink.blocks.
	blocks bool
}

func (r *storeReader) read(ctx context.Context) error {
	for i, src := range r.sources {
		r.sources[i] = nil
		if err := r.readShard(ctx, r.requests[i].shard, src); err != nil {
			return fmt.Errorf("save shard %d: %w", r.requests[i].shard, err)
		}
	}
	return nil
}

// readShard reads the key range of src, and closes src. If that replica becomes unavailable, the
// read continues with the shards that hold the rest of the range by then.
func (r *storeReader) readShard(ctx context.Context, shard uint64, src source) error {
	rest, f := src.span(), filter{compact: r.compact, upto: r.revision}
	to := &sink{lease: r.leases.record, blocks: r.blocks, row: func(it *item) error {
		if bytes.Compare(it.key, rest.End) >= 0 {
			return errSpanEnd
		}
		if omitted, err := r.omits(it, f.key); omitted {
			return err
		}
		if ok, err := f.take(it); !ok || err != nil {
			return err
		}
		if f.newest && it.lease != 0 {
			if err := r.leases.attached(it.lease); err != nil {
				return err
			}
		}
		return r.row(shard, it)
	}}
	for failures := 0; ; {
		err := src.read(ctx, rest.Start, r.compact, to)
		src.close()
		switch {
		case err == nil || errors.Is(err, errSpanEnd):
			if rest.Start = src.span().End; bytes.Compare(rest.Start, rest.End) >= 0 {
				return nil
			}
		// A snapshot without quorum never fails over, because another replica may have applied a
		// different set of transactions.
		case ctx.Err() != nil || r.alone || !errors.Is(err, errSourceLost) || failures == maxReopens:
			return err
		default:
			failures++
			r.cfg.Logger.Warn("a replica became unavailable during a snapshot; continuing with another replica",
				zap.Uint64("shard", shard), zap.Error(err))
			// A source sends its leases before its rows, so this skips no leases.
			if bytes.Compare(f.key, rest.Start) > 0 {
				rest.Start = bytes.Clone(f.key)
			}
		}
		if src, err = r.reopen(ctx, rest.Start); err != nil {
			return err
		}
	}
}

// reopen pins a replica of the shard that now holds the key start. It retries for up to pinTimeout.
func (r *storeReader) reopen(ctx context.Context, start []byte) (source, error) {
	deadline := time.Now().Add(pinTimeout)
	for delays := timeutil.NewBackoff(retryFirst, retryMax); ; {
		src, err := r.tryReopen(ctx, start)
		if err == nil || time.Now().After(deadline) || !delays.Wait(ctx) {
			return src, err
		}
	}
}

func (r *storeReader) tryReopen(ctx context.Context, start []byte) (source, error) {
	d := r.cfg.Cluster.View().Map.Lookup(start)
	if d == nil {
		return nil, fmt.Errorf("no shard holds the key %s", keyspace.Format(start))
	}
	w, err := r.requestFor(ctx, d)
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, replica := range d.Replicas {
		src, err := r.openAt(ctx, replica.Member, w, start)
		switch {
		case err != nil:
		case src.compacted() > r.compact:
			err = fmt.Errorf("member %x has discarded the history of revision %d; raise the setting history-seconds", replica.Member, r.compact)
		case !src.span().Contains(start):
			err = fmt.Errorf("member %x has %s, and %s is wanted", replica.Member, src.span(), keyspace.Format(start))
		default:
			return src, nil
		}
		if src != nil {
			src.close()
		}
		errs = append(errs, err)
	}
	return nil, fmt.Errorf("no replica of shard %d can continue the snapshot: %w", w.shard, errors.Join(errs...))
}

// requestFor returns the state that a replica of a shard needs for the snapshot. If the shard has
// not changed, the original request is still valid, and the shard needs no owner.
func (r *storeReader) requestFor(ctx context.Context, d *kvdpb.Descriptor) (pinRequest, error) {
	for _, w := range r.requests {
		if w.shard == d.Shard && w.generation == d.Generation {
			return w, nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	requests, err := r.resolve(ctx, r.revision, []*kvdpb.Descriptor{d})
	if err != nil {
		return pinRequest{}, err
	}
	requests[0].compact = r.compact
	return requests[0], nil
}

func (s *Saver) openAt(ctx context.Context, member uint64, w pinRequest, start []byte) (survivorSource, error) {
	timeout := attemptTimeout
	if w.wholeLog {
		timeout = pinTimeout // the member flushes and copies the replica
	}
	attempt, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if member == s.cfg.Member {
		return s.openLocal(attempt, w)
	}
	return s.openRemote(ctx, attempt, member, w, start)
}

// Scan is a view of the whole store at one revision, which can be read once in key order. Unlike a
// File, it needs no disk space for the keys.
type Scan struct {
	Revision int64
	Contents *etcdfile.Contents
	// Alone is set if the view was taken without quorum, from the best surviving replicas.
	Alone bool
	begun *Begun
}

// Scan takes a view of the store at the current revision. The view is readable until ctx ends, and
// must be closed.
func (s *Saver) Scan(ctx context.Context) (*Scan, error) {
	b, err := s.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &Scan{Revision: b.pinned.revision, Contents: s.contents(b.pinned), Alone: b.pinned.alone, begun: b}, nil
}

// Read lists the rows that a snapshot would have, in key order and with each key's newest version
// first, and then the leases. The callbacks may block. The bytes are valid only during a call.
func (c *Scan) Read(
	ctx context.Context, row func(shard uint64, rev etcdfile.Revision, kv *etcdfile.KeyValue) error, lease func(etcdfile.Lease) error,
) (err error) {
	s := c.begun.saver
	if err := s.makeDir(); err != nil {
		return err
	}
	leases := newLeaseCollector(s.cfg.Dir, spareSpace(s.cfg.SpareBytes))
	defer func() { err = errors.Join(err, leases.close()) }()
	var kv etcdfile.KeyValue
	r := storeReader{Saver: s, pinned: c.begun.pinned, leases: leases, blocks: true, row: func(shard uint64, it *item) (err error) {
		if kv, err = etcdfile.ParseKeyValue(it.value); err != nil {
			return err
		}
		return row(shard, it.rev, &kv)
	}}
	if err := r.read(ctx); err != nil {
		return err
	}
	return leases.each(ctx, lease)
}

// Close releases the view. It must not be called during Read.
func (c *Scan) Close() {
	c.begun.pinned.close()
	c.begun.release()
}
