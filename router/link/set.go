package link

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// Mesh sends frames to other members. *peer.Mesh implements it.
type Mesh interface {
	Send(to uint64, ch peer.Channel, frame []byte) error
	WaitConnected(ctx context.Context, to uint64, ch peer.Channel) error
}

// SpawnFunc runs a task on a new goroutine, unless the router is closed. The task's context ends
// when the router closes.
type SpawnFunc func(task func(ctx context.Context))

// Set holds one [Link] per peer member, which tracks the requests in flight to and from that
// peer. Links are created on first use.
type Set struct {
	mesh  Mesh
	spawn SpawnFunc
	// byMember is copied on write, so that requests find a link without a lock.
	byMember atomic.Pointer[map[uint64]*Link]
	mu       struct {
		sync.Mutex
		// draining is set once this member is draining for shutdown, so that links that are created
		// later also reject requests.
		draining bool
	}
}

// NewSet returns an empty set.
func NewSet(mesh Mesh, spawn SpawnFunc) *Set {
	ls := &Set{mesh: mesh, spawn: spawn}
	ls.byMember.Store(&map[uint64]*Link{})
	return ls
}

// All returns the existing links. The caller must not modify the map.
func (ls *Set) All() map[uint64]*Link { return *ls.byMember.Load() }

// To returns the link to a member.
func (ls *Set) To(member uint64) *Link {
	if l := ls.All()[member]; l != nil {
		return l
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if l := ls.All()[member]; l != nil {
		return l
	}
	next := maps.Clone(ls.All())
	next[member] = newLink(member, rand.Uint64(), ls.mesh, ls.spawn)
	next[member].mu.refuses = ls.mu.draining
	ls.byMember.Store(&next)
	return next[member]
}
