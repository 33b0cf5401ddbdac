package router

import (
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// links holds one [link] per peer member, which tracks the requests in flight to and from that
// peer. Links are created on first use.
type links struct {
	cfg   *Config
	tasks *tasks
	// byMember is copied on write, so that requests find a link without a lock.
	byMember atomic.Pointer[map[uint64]*link]
	mu       struct {
		sync.Mutex
		// draining is set once this member is draining for shutdown, so that links that are created
		// later also reject requests.
		draining bool
	}
}

func newLinks(cfg *Config, t *tasks) *links {
	ls := &links{cfg: cfg, tasks: t}
	ls.byMember.Store(&map[uint64]*link{})
	return ls
}

// all returns the existing links. The caller must not modify the map.
func (ls *links) all() map[uint64]*link { return *ls.byMember.Load() }

// to returns the link to a member.
func (ls *links) to(member uint64) *link {
	if l := ls.all()[member]; l != nil {
		return l
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if l := ls.all()[member]; l != nil {
		return l
	}
	next := maps.Clone(ls.all())
	next[member] = newLink(member, rand.Uint64(), ls.cfg, ls.tasks)
	next[member].mu.refuses = ls.mu.draining
	ls.byMember.Store(&next)
	return next[member]
}
