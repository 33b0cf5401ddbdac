package watch

import (
	"errors"
	"math"
)

// This file bounds the memory of a tenant's previous values. A deletion is small, but its previous
// value can be large, so neither the size of a ring buffer nor that of a window limits them.

const (
	// sharedPrevBytes is by how much a previous value may exceed its event and still be kept in a
	// ring buffer.
	sharedPrevBytes = 1 << 10
	// maxLivePrevBytes bounds the previous values of one live delivery. Beyond it, the watches
	// continue in a cohort, which reads them window by window.
	maxLivePrevBytes = 4 << 20
)

var errPrevsTooLarge = errors.New(
	"kvd: the previous values of one revision exceed the tenant's share of this member's memory: watch without prev_kv")

// maxRevisionBytes bounds the previous values of one revision, which cannot be split.
func (h *Hub) maxRevisionBytes() int {
	if h.cfg.Memory == nil {
		return math.MaxInt
	}
	return int(min(2*h.cfg.Memory.Events.PoolBytes(), math.MaxInt32))
}

// complete returns an entry with its previous value. For a tenant, a large value is stored in a
// private copy of the entry, which is freed after delivery. It fails once such values exceed
// maxBytes.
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
	c := &entry{rev: e.rev, sub: e.sub, key: e.key}
	c.kv.Key, c.kv.Value, c.kv.Lease = e.kv.Key, e.kv.Value, e.kv.Lease
	c.kv.CreateRevision, c.kv.ModRevision, c.kv.Version = e.kv.CreateRevision, e.kv.ModRevision, e.kv.Version
	c.event.Type, c.event.Kv = e.event.Type, &c.kv
	if err := r.read(c); err != nil {
		return nil, err
	}
	size := len(c.prev.Load().GetPrevKv().GetValue())
	if size <= e.size()+sharedPrevBytes {
		e.prev.Store(c.prev.Load())
		return e, nil
	}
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
