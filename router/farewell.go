package router

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/monotime"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// A member that stops takes leave of each other one. Before, it has given its shards
// away, so every request that still comes is one that went by an old route; but the
// gateway that lost the connection could not know that such a request was not carried
// out, and would have to tell its client so.
//
// So the member first takes no further request from its links: what comes is refused,
// and never shown to a replica. When what it took before is answered, it sends a
// farewell behind the answers. A gateway that gets the farewell completes its requests
// that are still without an answer as not carried out, and tries them elsewhere.
//
// It must never do that to a request that was carried out. Let the farewell come on a
// connection C while X is in flight at the gateway, which completes X only if it sent X
// after it had accepted C (link.sure). Suppose that the member took X. It sent the
// farewell after X was answered, whatever connections had broken meanwhile (idle), and it did not
// drop the answer (dropped). So it sent the answer, after the gateway had sent X, hence after
// C was accepted and its predecessor gone: on C, before the farewell. Frames of one
// connection keep their order, so the gateway has had the answer, and X is not in flight.

const (
	// farewellPoll is how often it is looked whether everything is answered.
	farewellPoll = time.Millisecond
	// farewellPause is how long the farewells may take to be read before the
	// connections break.
	farewellPause = 50 * time.Millisecond
	// leftMost bounds how long a member that has taken leave and keeps its connections
	// is sent nothing.
	leftMost = 20 * time.Second
	// leftAfter is how long it is sent nothing after one of its connections broke: the
	// other direction breaks at about the same time.
	leftAfter = 100 * time.Millisecond
)

// Farewell refuses all further requests of other members, answers those under way, and
// tells the others. Call it when this member owns no shard any more, before its
// connections end.
func (r *Router) Farewell(ctx context.Context) error { return r.links.farewell(ctx) }

func (ls *links) farewell(ctx context.Context) error {
	ls.mu.Lock()
	ls.mu.farewell = true
	ls.mu.Unlock()
	all := ls.all()
	for _, l := range all {
		l.mu.Lock()
		l.mu.refuses = true
		l.mu.Unlock()
	}
	tick := time.NewTicker(farewellPoll)
	defer tick.Stop()
	var errs []error
	told := false
	for _, l := range all {
		for !l.idle() && ctx.Err() == nil {
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
		if !l.idle() {
			errs = append(errs, fmt.Errorf("requests of member %016x are under way: %w", l.member, ctx.Err()))
			continue
		}
		if l.dropped.Load() {
			errs = append(errs, fmt.Errorf("an answer to member %016x was dropped", l.member))
			continue
		}
		switch err := l.cfg.Mesh.Send(l.member, peer.ChannelRequest, []byte{frameFarewell}); {
		case err == nil:
			told = true
		case !errors.Is(err, peer.ErrNotConnected):
			errs = append(errs, fmt.Errorf("farewell to member %016x: %w", l.member, err))
		}
	}
	if told {
		settle := time.NewTimer(farewellPause)
		defer settle.Stop()
		select {
		case <-settle.C:
		case <-ctx.Done():
		}
	}
	return errors.Join(errs...)
}

// idle tells whether every request that was taken is answered.
func (l *link) idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	// A request leaves served only after it was counted in unsent.
	return len(l.mu.served) == 0 && l.unsent.Load() == 0
}

// accepted notes that what is in flight may have been answered on an earlier connection.
func (l *link) accepted() {
	l.mu.Lock()
	l.mu.sure = l.mu.next
	l.mu.Unlock()
}

// left takes a farewell: what was sent since the member's connection was accepted and is
// without an answer was not carried out. Older requests end with the connections.
func (l *link) left() {
	l.closedUntil.Store(monotime.After(leftMost))
	var calls []*call
	l.mu.Lock()
	for id, c := range l.mu.calls {
		// Ids count on from first, and may wrap.
		if id-l.first >= l.mu.sure-l.first {
			calls = append(calls, c)
			delete(l.mu.calls, id)
			l.mu.bytes -= c.bytes
		}
	}
	l.mu.Unlock()
	for _, c := range calls {
		c.finish(errNoReplica)
	}
}

// gone shortens what a farewell has closed when the connections have ended.
func (l *link) gone() {
	if until := l.closedUntil.Load(); until != 0 {
		l.closedUntil.CompareAndSwap(until, min(until, monotime.After(leftAfter)))
	}
}

// hasLeft tells whether a member has taken leave.
func (ls *links) hasLeft(member uint64) bool {
	l := ls.all()[member]
	return l != nil && l.closed()
}

// closed tells whether the member has taken leave.
func (l *link) closed() bool {
	until := l.closedUntil.Load()
	if until == 0 {
		return false
	}
	if monotime.Now() < until {
		return true
	}
	l.closedUntil.CompareAndSwap(until, 0)
	return false
}
