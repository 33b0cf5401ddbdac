package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// This file drains the links of a member that is shutting down. The member has already handed over
// its shards, so any request that still arrives followed a stale route. If the member simply closed
// its connections, a gateway could not know that such a request was never executed, and would have
// to report an unknown outcome to its client.
//
// The member therefore first rejects all new requests without passing them to a replica. Once it
// has replied to the requests that it accepted earlier, it sends a final frame, the farewell. A
// gateway that receives the farewell treats its outstanding requests as not executed, and retries
// them elsewhere.
//
// The gateway must never retry an executed request this way. Suppose that the farewell arrives on
// connection C, and that the member has executed request X:
//
//   - The gateway retries X only if it sent X after accepting C (Link.firstOnConn).
//   - The member sends the farewell only after it has replied to X, even if connections broke in
//     between (Link.Idle), and only if it has dropped no reply (Link.dropped).
//   - The reply was thus sent after C had replaced the previous connection: on C, and before the
//     farewell.
//   - A connection preserves the order of frames, so the gateway has received the reply and X is no
//     longer outstanding.

const (
	// drainPollInterval is how often a drain checks whether all replies have been sent.
	drainPollInterval = time.Millisecond
	// drainLinger gives peers time to read the farewell frame before the connections close.
	drainLinger = 50 * time.Millisecond
	// maxPeerShutdown is the longest time for which this member sends no requests to a peer that
	// has announced its shutdown. It applies if the connections to the peer stay open.
	maxPeerShutdown = 20 * time.Second
	// peerShutdownLinger is how long this member still sends no requests to a peer that is shutting
	// down, once a connection to that peer has closed. There is one connection per direction. Both
	// close at about the same time, so a short time is enough.
	peerShutdownLinger = 100 * time.Millisecond
)

// Drain rejects new requests, waits for the replies to the accepted ones, and sends the farewell.
func (ls *Set) Drain(ctx context.Context) error {
	ls.mu.Lock()
	ls.mu.draining = true
	ls.mu.Unlock()
	all := ls.All()
	for _, l := range all {
		l.mu.Lock()
		l.mu.refuses = true
		l.mu.Unlock()
	}
	tick := time.NewTicker(drainPollInterval)
	defer tick.Stop()
	var errs []error
	told := false
	for _, l := range all {
		for !l.Idle() && ctx.Err() == nil {
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
		if !l.Idle() {
			errs = append(errs, fmt.Errorf("requests of member %016x are under way: %w", l.member, ctx.Err()))
			continue
		}
		if l.dropped.Load() {
			errs = append(errs, fmt.Errorf("an answer to member %016x was dropped", l.member))
			continue
		}
		switch err := l.mesh.Send(l.member, peer.ChannelRequest, []byte{FrameFarewell}); {
		case err == nil:
			told = true
		case !errors.Is(err, peer.ErrNotConnected):
			errs = append(errs, fmt.Errorf("farewell to member %016x: %w", l.member, err))
		}
	}
	if told {
		settle := time.NewTimer(drainLinger)
		defer settle.Stop()
		select {
		case <-settle.C:
		case <-ctx.Done():
		}
	}
	return errors.Join(errs...)
}

// Idle reports whether this member has sent a reply to every request that it accepted from the
// peer.
func (l *Link) Idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	// These two checks cannot miss a reply that is about to be sent. A finished request is added to
	// l.unsent before it is removed from l.mu.served.
	return len(l.mu.served) == 0 && l.unsent.Load() == 0
}

// Accepted records that the peer has opened a new connection, and remembers which requests were
// sent before that. Replies to those requests may have been lost with the previous connection.
func (l *Link) Accepted() {
	l.mu.Lock()
	l.mu.firstOnConn = l.mu.next
	l.mu.Unlock()
}

// left handles the peer's announcement that it has finished all accepted requests and is shutting
// down (the farewell frame).
//
// It fails the unanswered requests that the peer certainly did not execute, with a retryable error.
// These are the requests that were sent after this member accepted the peer's current connection.
// An older request may have been executed, so it stays pending until the connections close.
func (l *Link) left() {
	l.closedUntil.Store(timeutil.MonoAfter(maxPeerShutdown))
	var calls []*Call
	l.mu.Lock()
	for id, c := range l.mu.calls {
		// Select the requests that were sent since the peer's current connection was accepted.
		// Request IDs may wrap around, so compare their distances from the first ID, l.first.
		if id-l.first >= l.mu.firstOnConn-l.first {
			calls = append(calls, c)
			delete(l.mu.calls, id)
			l.mu.bytes -= c.bytes
		}
	}
	l.mu.Unlock()
	for _, c := range calls {
		c.finish(ErrNoReplica)
	}
}

// gone is called when a connection to the peer closes. If the peer has announced its shutdown, gone
// shortens the time for which sends to the peer are blocked, so that the peer is reachable soon
// after it restarts.
func (l *Link) gone() {
	if until := l.closedUntil.Load(); until != 0 {
		l.closedUntil.CompareAndSwap(until, min(until, timeutil.MonoAfter(peerShutdownLinger)))
	}
}

// HasLeft reports whether a member has recently announced its shutdown.
func (ls *Set) HasLeft(member uint64) bool {
	l := ls.All()[member]
	return l != nil && l.closed()
}

// closed reports whether sends are blocked because the peer has announced its shutdown.
func (l *Link) closed() bool {
	until := l.closedUntil.Load()
	if until == 0 {
		return false
	}
	if timeutil.MonoNow() < until {
		return true
	}
	l.closedUntil.CompareAndSwap(until, 0)
	return false
}
