package memlimit

import "time"

const (
	// stallTimeout is how long a response may make no progress while any request waits for memory.
	// Its own time in the queue counts too, down to minStallTimeout. Otherwise each group of frozen
	// clients in the queue would hold the memory for another stallTimeout.
	stallTimeout    = 30 * time.Second
	minStallTimeout = 5 * time.Second
	// blockedAfter is the time without progress after which a response counts toward Share.blocked.
	blockedAfter = 2 * time.Second
	// These shorter timeouts apply to the responses of a cluster that uses more than its fair share
	// of the memory, while a cluster below its fair share is waiting. Such a response is aborted
	// after unfairStallTimeout without progress, or after unfairSendTimeout in total.
	unfairStallTimeout = 2 * time.Second
	unfairSendTimeout  = 10 * time.Second
	// starveAfter is how long a cluster's queue may stand still before its requests get help.
	starveAfter = 500 * time.Millisecond
	// A starving cluster restricts its neighbors only part of the time, because that does not help
	// while long-lived responses hold the memory.
	restrictFor, restrictEvery = 2 * time.Second, 8 * time.Second

	evictInterval = 250 * time.Millisecond
)

// evict frees memory for waiting requests, by aborting responses that their clients read too
// slowly. It also detects starving and blocked clusters.
//
// A starving cluster first restricts its neighbors. Only one interval later do its requests accept
// less than their estimates, because the neighbors have freed memory by then.
func (r *Room) evict() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.starved = false
	stalled, longest := map[*Share]int64{}, map[*Share]time.Duration{}
	for a := range r.mu.sending {
		if d := a.stalled(); d >= blockedAfter && a.held > 0 {
			longest[a.share] = max(longest[a.share], d)
			stalled[a.share] += a.held
		}
	}
	for s := range r.mu.queued {
		s.blocked = stalled[s] > s.ownLocked()/2
		s.stalledAt = time.Now().Add(blockedAfter - longest[s])
		waited := time.Since(s.served)
		restricts := waited >= starveAfter && (waited-starveAfter)%restrictEvery < restrictFor
		r.mu.starved = r.mu.starved || (restricts && s.used <= r.bytes/minorDivisor)
		for e := s.waiting.Front(); e != nil && waited >= starveAfter+evictInterval; e = e.Next() {
			a := e.Value.(*Answer)
			a.awaited = a.wanted
		}
	}
	for a := r.victimLocked(); a != nil; a = r.victimLocked() {
		a.share.aborted++
		if a.releaseLocked(); a.abort != nil {
			// Abort in a goroutine, because closing a TLS connection can take seconds if the client
			// does not read.
			go a.abort()
		}
	}
	r.mu.watching = false
	r.grantLocked()
}

// victimLocked returns the largest response that should be aborted, or nil.
func (r *Room) victimLocked() (victim *Answer) {
	if len(r.mu.queued) == 0 {
		return nil
	}
	// least is the smallest amount that a waiting cluster would hold with its next request.
	active, least := map[*Share]bool{}, r.bytes+1
	for s := range r.mu.queued {
		active[s] = true
		least = min(least, s.used+s.first().awaited)
	}
	for a := range r.mu.sending {
		if a.held > 0 {
			active[a.share] = true
		}
	}
	fair := r.bytes / int64(len(active))
	for a, began := range r.mu.sending {
		sending, stalled := time.Since(began), a.stalled()
		unfair := least <= fair && a.share.ownLocked() > fair && (stalled >= unfairStallTimeout || sending >= unfairSendTimeout)
		timeout := max(stallTimeout-a.waited, minStallTimeout)
		if a == a.share.borrower && least <= fair && a.share.used > fair {
			timeout = minStallTimeout
		}
		if a.held > 0 && (unfair || stalled >= timeout) && (victim == nil || a.held > victim.held) {
			victim = a
		}
	}
	return victim
}
