package watch

import (
	"context"
	"math"
)

// maxRaises limits the attempts to send a single progress notification for all watches of a stream.
// An attempt fails if one watch has already received events above the revision to report. The next
// attempt then uses a higher revision. After this many attempts, each watch gets its own
// notification.
const maxRaises = 8

// Progress handles a client's progress request. It arranges one progress notification for the whole
// stream, which is sent once every watch has all events up to the current revision. Several pending
// requests share one notification. As in etcd, no notification is sent if the stream has no
// watches, or if a watch starts at a future revision.
func (s *Stream) Progress(ctx context.Context) error {
	if err := s.waitForQueue(ctx); err != nil {
		return err
	}
	now, err := s.now(ctx)
	if err != nil {
		return err
	}
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return ErrStreamClosed
	}
	s.mu.progress, s.mu.raised = max(s.mu.progress, now.revision), 0
	s.progressPending.Store(true)
	s.mu.Unlock()
	s.checkProgress()
	return nil
}

// tick sends the periodic progress notification to watches with progress_notify that have had no
// events since the previous tick.
func (s *Stream) tick(ctx context.Context) {
	if !s.wantsTick() {
		return
	}
	now, err := s.hub.now(ctx)
	if err != nil {
		return
	}
	s.mu.Lock()
	if s.cost.Load() < s.limitLocked(true) {
		for _, w := range s.mu.watchers {
			if !w.progress {
				continue
			}
			if w.quiet {
				w.told = now.revision
				s.progressPending.Store(true)
			}
			w.quiet = true
		}
	}
	s.mu.Unlock()
	s.checkProgress()
}

func (s *Stream) wantsTick() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.mu.watchers {
		if w.progress {
			return true
		}
	}
	return false
}

// checkProgress queues the progress notifications that can be sent now. A notification cannot be
// sent while one of its watch groups is behind the required revision. checkProgress asks each such
// group to call it again when the group reaches that revision. It is also called when a watch
// finishes catching up. The caller must not hold a group's lock.
func (s *Stream) checkProgress() {
	for again := true; again && s.progressPending.Load(); {
		again = false
		for g, rev := range s.report() {
			if !g.await(rev, s) {
				again = true
			}
		}
	}
}

// report queues the progress notifications that are due. It returns the groups that the remaining
// notifications are waiting for, each with the revision that the group must reach.
func (s *Stream) report() map[*group]int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		s.progressPending.Store(false)
		return nil
	}
	waits := map[*group]int64{}
	lowest, ready, watches := int64(math.MaxInt64), true, 0
	asked := false
	for _, w := range s.mu.watchers {
		if w.compacted {
			continue
		}
		watches++
		if w.start > s.mu.progress {
			s.mu.progress = 0
		}
		if !w.quiet || w.start > w.told {
			w.told = 0
		}
		g, pos := w.position()
		if g == nil {
			ready, asked = false, asked || w.told > 0
			continue
		}
		lowest = min(lowest, pos)
		if pos < s.mu.progress {
			waits[g] = max(waits[g], s.mu.progress)
		}
		switch {
		case w.told == 0:
		case pos < w.told:
			waits[g] = max(waits[g], w.told)
			asked = true
		default:
			s.tellLocked(w, pos)
			w.told = 0
		}
	}
	if watches == 0 {
		s.mu.progress = 0
	}
	if s.mu.progress > 0 && ready && lowest >= s.mu.progress {
		s.broadcastLocked(lowest, waits)
	}
	s.progressPending.Store(asked || s.mu.progress > 0)
	return waits
}

// broadcastLocked queues one progress notification, at the given revision, for all watches of the
// stream. It must not do so if a watch has already received a later event, because the client would
// move that watch's resume revision backward. In that case it raises the revision to report, and
// waits for all watches to reach it. After maxRaises such attempts, it notifies each watch
// separately.
func (s *Stream) broadcastLocked(lowest int64, waits map[*group]int64) {
	if lowest >= s.mu.newest {
		s.enqueueLocked(item{kind: itemProgress, id: InvalidWatchID, revision: lowest})
		s.mu.progress, s.mu.newest = 0, lowest
		for _, w := range s.mu.watchers {
			w.last = max(w.last, lowest)
		}
		return
	}
	if s.mu.raised++; s.mu.raised > maxRaises {
		for _, w := range s.mu.watchers {
			if g, pos := w.position(); g != nil {
				s.tellLocked(w, pos)
			}
		}
		s.mu.progress = 0
		return
	}
	s.mu.progress = s.mu.newest
	for _, w := range s.mu.watchers {
		if g, pos := w.position(); g != nil && pos < s.mu.progress {
			waits[g] = max(waits[g], s.mu.progress)
		}
	}
}

// tellLocked queues a progress notification for one watch. The reported revision never decreases,
// even if the watch has moved to a group that is further behind.
func (s *Stream) tellLocked(w *watcher, pos int64) {
	w.last = max(w.last, pos)
	s.mu.newest = max(s.mu.newest, w.last)
	s.enqueueLocked(item{kind: itemProgress, id: w.id, revision: w.last})
}

// position returns the watcher's live group, and the revision up to which that group has delivered
// events. The group is nil if the watcher is not in a live group. All of the watcher's events up to
// that revision have been queued, because a watcher that cannot accept an event leaves the group
// before the group advances.
func (w *watcher) position() (*group, int64) {
	g := w.group.Load()
	if g == nil || !g.live {
		return nil, 0
	}
	pos := g.pos.Load()
	if w.group.Load() != g {
		return nil, 0
	}
	return g, pos
}

// waitForQueue applies backpressure to a client that sends requests but does not read responses.
func (s *Stream) waitForQueue(ctx context.Context) error {
	for {
		s.mu.Lock()
		accepts := s.cost.Load() < 2*s.limitLocked(true) && (s.cost.Load() < smallBacklog || s.hasMemory(nil))
		s.mu.Unlock()
		if accepts {
			return nil
		}
		s.stopSharing()
		select {
		case <-s.drainedc:
		case <-s.done:
			return ErrStreamClosed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
