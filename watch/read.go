package watch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// readTimeout limits the read of one chunk of history from one segment.
	readTimeout = 10 * time.Second
	// minRead is the minimum number of bytes to read from each segment, when the byte limit of one
	// history read is divided among several segments.
	minRead = 32 << 10
)

// errMoved means that a segment has been replaced by a split, merge or replica move, so its
// source's store may no longer hold its keys. The current topology has the new source.
var errMoved = errors.New("watch: the keys have moved")

// upTo returns the entries of a sorted list up to and including rev.
func upTo(es []*entry, rev int64) []*entry {
	if n := len(es); n == 0 || es[n-1].rev <= rev {
		return es
	}
	return es[:sort.Search(len(es), func(i int) bool { return es[i].rev > rev })]
}

// historyQuery selects the events of span with revisions in [from, to].
type historyQuery struct {
	span     keyspace.Span
	from, to int64
	// maxBytes ends the read after the revision at which the keys and values reach this size.
	maxBytes int
	// omitPrev spares another member from reading and sending previous values. Such events must not
	// enter a ring buffer.
	omitPrev bool
}

// readSegment reads events of one segment; next is the first revision not read.
func (h *Hub) readSegment(ctx context.Context, s *segment, q historyQuery) (entries []*entry, next int64, err error) {
	span, from, to, maxBytes := q.span, q.from, q.to, q.maxBytes
	v := s.contents()
	if v.covers(from - 1) {
		es, upto := nextEntries([]contents{v}, from-1, min(to, v.resolved), maxBytes)
		// Use the buffered events, unless they lack previous values (prev_kv) and there is no local
		// replica to read them from. That happens if the events came from a local replica that has
		// since been removed. In that case, fetch the events from another member, which includes
		// the previous values.
		if s.source.local || q.omitPrev || complete(es) {
			return within(es, span, s.span), upto + 1, nil
		}
	}
	if !s.source.local {
		return h.feeds.read(ctx, s, q)
	}
	if to = min(to, v.have); to < from {
		return nil, from, nil
	}
	sn, err := h.snapshot(s)
	if err != nil {
		return nil, from, err
	}
	defer sn.Close()
	next, err = sn.Events(ctx, span, from, to, maxBytes, func(rev, sub int64, kv *mvccpb.KeyValue, tombstone bool) bool {
		if e, ok := newEntry(rev, sub, kv, tombstone); ok {
			entries = append(entries, e)
		}
		return true
	})
	if err != nil {
		return nil, from, err
	}
	if next > sn.LastRevision() {
		// The store has no later events, and is known to be complete up to the end of the requested
		// range, so the whole range has been read.
		next = to + 1
	}
	if !span.IsKey() { // the store finds one key's history without a scan
		h.backfillAfterScan(ctx, s, v, sn, from, next)
	}
	return entries, next, nil
}

func complete(es []*entry) bool {
	for _, e := range es {
		if e.prev.Load() == nil {
			return false
		}
	}
	return true
}

// within returns the entries whose keys are in span. The argument all is a span that contains every
// entry. within does not modify the list.
func within(es []*entry, span, all keyspace.Span) []*entry {
	if span.Equal(all) {
		return es
	}
	var out []*entry
	for _, e := range es {
		if span.Contains(e.key) {
			out = append(out, e)
		}
	}
	return out
}

// snapshot opens a snapshot of the local store that supplies a segment's events. It then checks
// that the segment has not been replaced, for example by a split, and otherwise fails with
// errMoved. The check guarantees that the snapshot still has all of the segment's keys.
func (h *Hub) snapshot(s *segment) (Snapshot, error) {
	sn, err := h.cfg.Stores.Snapshot(s.source.shard)
	if err != nil {
		return nil, err
	}
	if s.isFrozen() {
		sn.Close()
		return nil, errMoved
	}
	return sn, nil
}

// prevReader reads the previous values of events, with one snapshot per segment.
type prevReader struct {
	hub       *Hub
	topology  *topology
	snapshots map[*segment]bounded
	// copies maps an event that all watches share to a private copy, which also holds the event's
	// large previous value (prev_kv). Only tenants use it, to limit their memory. copied is the
	// total size of those previous values.
	copies map[*entry]*entry
	copied int
}

// bounded is a store snapshot for reading the previous values (prev_kv) of events. The field have
// is the highest revision at which the snapshot may be read.
type bounded struct {
	Snapshot
	have int64
}

// errLags means that the replica that now supplies a segment's events has not yet applied the
// events that an earlier replica supplied.
var errLags = errors.New("watch: the replica lags behind what watches have seen")

func (r *prevReader) close() {
	for _, sn := range r.snapshots {
		sn.Close()
	}
}

// fill reads the previous values (prev_kv) of the events that are about to be delivered to the
// watchers in n. It does nothing unless one of those watchers asked for previous values.
func (r *prevReader) fill(n *node) error {
	if n.prevs == 0 {
		return nil
	}
	for i, e := range n.pending {
		e, err := r.complete(e, maxLivePrevBytes)
		if err != nil {
			return err
		}
		n.pending[i] = e
	}
	return nil
}

// read gives a shared entry its previous value, unless it has one.
func (r *prevReader) read(e *entry) error {
	if e.prev.Load() != nil {
		return nil
	}
	prev, s, err := r.load(e)
	if err == nil {
		r.share(e, prev, s)
	}
	return err
}

// share keeps a previous value with the shared entry e, whose key belongs to s.
func (r *prevReader) share(e *entry, prev *mvccpb.KeyValue, s *segment) {
	e.setPrev(prev)
	s.chargePrev(e, int(r.hub.ringLimit.Load()))
}

// load returns an entry's previous value, from the ring buffer or else from the store, and the
// key's segment. As in etcd, a compacted value counts as absent, even if it is still there.
func (r *prevReader) load(e *entry) (*mvccpb.KeyValue, *segment, error) {
	if r.topology == nil {
		r.topology, r.snapshots = r.hub.topology.Load(), map[*segment]bounded{}
	}
	segs := r.topology.covering(keyspace.Key(e.key))
	if len(segs) != 1 {
		return nil, nil, errMoved
	}
	s := segs[0]
	sn, open := r.snapshots[s]
	if !open {
		if !s.source.local {
			// The key has no local replica to read the previous value from. The event comes from a
			// local replica that has since been removed, or was read from another member before a
			// watcher with prev_kv joined the group.
			return nil, nil, errMoved
		}
		v := s.contents()
		have := max(v.have, v.staged)
		opened, err := r.hub.snapshot(s)
		if err != nil {
			return nil, nil, err
		}
		sn = bounded{opened, have}
		r.snapshots[s] = sn
	}
	if sn.have < e.rev-1 {
		return nil, nil, errLags
	}
	if e.rev-1 < max(r.hub.compacted.Load(), sn.CompactRevision()) {
		return nil, s, nil
	}
	if earlier := s.previous(e); earlier != nil {
		return earlier.stored(), s, nil
	}
	prev, err := sn.GetAt(e.key, e.rev-1)
	if err != nil {
		return nil, nil, fmt.Errorf("read %s at revision %d: %w", keyspace.Format(e.key), e.rev-1, err)
	}
	return prev, s, nil
}

// fillPrevs reads the previous values (prev_kv) that the group's watchers need, and returns the
// entries with those values. The caller holds the group's lock.
//
// In a tenant, fillPrevs may stop early to limit memory use. It stops at the end of a revision,
// once the large previous values exceed Config.WindowBytes in total. rest is the first revision
// that was left out, or 0 if there is none.
func fillPrevs(h *Hub, entries []*entry, g *group) (filled []*entry, rest int64, err error) {
	reader := prevReader{hub: h}
	defer reader.close()
	filled = entries
	for i, e := range entries {
		if i > 0 && e.rev != entries[i-1].rev && reader.copied > h.cfg.WindowBytes {
			return filled[:i], e.rev, nil
		}
		wanted := false
		g.mu.active.visit(e.key, func(n *node) { wanted = wanted || n.prevs > 0 })
		if !wanted {
			continue
		}
		whole, err := reader.complete(e, h.maxRevisionBytes())
		switch {
		case errors.Is(err, errPrevsTooLarge) && e.rev != entries[0].rev:
			return upTo(filled, e.rev-1), e.rev, nil
		case err != nil:
			return nil, 0, err
		case whole != e:
			if &filled[0] == &entries[0] { // entries may alias a ring buffer
				filled = slices.Clone(entries)
			}
			filled[i] = whole
		}
	}
	return filled, 0, nil
}
