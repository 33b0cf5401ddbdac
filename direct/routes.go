package direct

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxRoutes limits the number of routes that a client caches.
	maxRoutes = 4096
	// revalidateInterval is how often a route is revalidated. A stale route costs one extra network
	// hop.
	revalidateInterval = time.Second
)

// route records which member owns a key range.
type route struct {
	// An empty end means that the range has no upper bound.
	start, end []byte
	owner      uint64
	// learned is when the route was reported. asked is when a request last revalidated it.
	learned time.Duration
	asked   atomic.Int64
}

// holds reports whether all keys are in the route's range.
func (r *route) holds(k keys) bool {
	return bytes.Compare(r.start, k.first) <= 0 &&
		(len(r.end) == 0 || !k.endless && bytes.Compare(k.last, r.end) < 0 && bytes.Compare(k.end, r.end) <= 0)
}

// due reports whether the calling request should revalidate the route. It returns true for one
// request per revalidateInterval.
func (r *route) due(now time.Duration) bool {
	last := r.asked.Load()
	return now-time.Duration(last) >= revalidateInterval && r.asked.CompareAndSwap(last, int64(now))
}

// routes is a client's cache of non-overlapping routes. Readers take no lock.
type routes struct {
	start time.Time
	// sorted holds the routes in key order. The slice is replaced and never modified, so readers
	// need no lock.
	sorted atomic.Pointer[[]*route]
	mu     sync.Mutex
}

func newRoutes() *routes {
	r := &routes{start: time.Now()}
	r.sorted.Store(&[]*route{})
	return r
}

// now reads a monotonic clock.
func (r *routes) now() time.Duration { return time.Since(r.start) }

// firstAfter returns the index of the first route that starts after key.
func firstAfter(all []*route, key []byte) int {
	return sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].start, key) > 0 })
}

// find returns the route that holds the first of the keys, or nil if there is none. It also reports
// whether that route holds all of them.
func (r *routes) find(k keys) (at *route, whole bool) {
	all := *r.sorted.Load()
	i := firstAfter(all, k.first) - 1
	if i < 0 || len(all[i].end) > 0 && bytes.Compare(k.first, all[i].end) >= 0 {
		return nil, false
	}
	return all[i], all[i].holds(k)
}

// learn caches the route m, which the server reported in response to a request that started at the
// time began. It ignores m if an overlapping route was learned after that time.
func (r *routes) learn(m *kvdpb.ServedBy, began time.Duration) {
	if m.OwnerMemberId == 0 || len(m.End) > 0 && bytes.Compare(m.Start, m.End) >= 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	all := *r.sorted.Load()
	from, to := firstAfter(all, m.Start), len(all)
	if from > 0 && (len(all[from-1].end) == 0 || bytes.Compare(all[from-1].end, m.Start) > 0) {
		from--
	}
	if len(m.End) > 0 {
		to = sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].start, m.End) >= 0 })
	}
	old := all[from:to]
	if slices.ContainsFunc(old, func(o *route) bool { return o.learned > began }) {
		return
	}
	if len(old) == 1 && old[0].owner == m.OwnerMemberId && bytes.Equal(old[0].start, m.Start) && bytes.Equal(old[0].end, m.End) {
		return
	}
	news := &route{start: m.Start, end: m.End, owner: m.OwnerMemberId, learned: r.now()}
	news.asked.Store(int64(news.learned))
	next := slices.Replace(slices.Clone(all), from, to, news)
	if len(next) > maxRoutes {
		// Evict a random route other than the new one.
		i := (from + 1 + rand.IntN(len(next)-1)) % len(next)
		next = slices.Delete(next, i, i+1)
	}
	r.sorted.Store(&next)
}

// forget drops a route.
func (r *routes) forget(old *route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.Index(*r.sorted.Load(), old); i >= 0 {
		next := slices.Delete(slices.Clone(*r.sorted.Load()), i, i+1)
		r.sorted.Store(&next)
	}
}
