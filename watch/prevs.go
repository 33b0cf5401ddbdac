package watch

import (
	"errors"
	"math"
)

// This file limits the memory that a tenant's previous values (prev_kv) use. A delete event is
// small, but its previous value can be large. Catch-up reads count only the events, and a ring
// buffer always keeps its newest revision, so their byte limits do not bound the previous values.

const (
	// sharedPrevBytes decides whether an event's previous value (prev_kv) is cached with the event
	// in the shared ring buffer. The value is cached only if it is at most this many bytes larger
	// than the event.
	sharedPrevBytes = 1 << 10
	// maxLivePrevBytes limits the size of the previous values (prev_kv) in one delivery of live
	// events. Beyond it, the watches move to a catch-up group, which reads the values in smaller
	// chunks.
	maxLivePrevBytes = 4 << 20
)

var errPrevsTooLarge = errors.New(
	"kvd: the previous values of one revision exceed the tenant's share of this member's memory: watch without prev_kv")

// maxRevisionBytes returns the limit on the total size of one revision's previous values (prev_kv).
// A revision is always delivered as a whole, so its values must fit in memory together.
func (h *Hub) maxRevisionBytes() int {
	if h.cfg.Memory == nil {
		return math.MaxInt
	}
	return int(min(2*h.cfg.Memory.Events.PoolBytes(), math.MaxInt32))
}

// complete reads the previous value (prev_kv) of the event e, and returns the event with that
// value. Normally the value is cached in e, which all watches share. In a tenant, a large previous
// value goes into a private copy of e instead, which is freed after delivery. complete fails once
// the values in such copies exceed maxBytes in total.
func (r *prevReader) complete(e *entry, maxBytes int) (*entry, error) {
	if r.hub.cfg.Memory == nil || e.prev.Load() != nil {
		return e, r.read(e)
	}
	if c := r.copies[e]; c != nil {
		return c, nil
	}
	if r.copied > maxBytes {
		return nil, errPrevsTooLarge
	}
	prev, s, err := r.load(e)
	if err != nil {
		return nil, err
	}
	size := len(prev.GetValue())
	if size <= e.size()+sharedPrevBytes {
		r.share(e, prev, s)
		return e, nil
	}
	c := &entry{rev: e.rev, sub: e.sub, key: e.key}
	c.kv.Key, c.kv.Value, c.kv.Lease = e.kv.Key, e.kv.Value, e.kv.Lease
	c.kv.CreateRevision, c.kv.ModRevision, c.kv.Version = e.kv.CreateRevision, e.kv.ModRevision, e.kv.Version
	c.event.Type, c.event.Kv = e.event.Type, &c.kv
	c.setPrev(prev)
	if r.copies == nil {
		r.copies = map[*entry]*entry{}
	}
	r.copies[e] = c
	r.copied += size
	return c, nil
}

// wantingPrevsLocked returns the watchers that want the previous value of one of the entries.
func (g *group) wantingPrevsLocked(entries []*entry) (ws []*watcher) {
	seen := map[*node]bool{}
	for _, e := range entries {
		g.mu.active.visit(e.key, func(n *node) {
			if seen[n] {
				return
			}
			seen[n] = true
			n.each(func(w *watcher) {
				if w.mask&withPrev != 0 {
					ws = append(ws, w)
				}
			})
		})
	}
	return ws
}
