package shard

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// ownedShards lists the shards that this member serves as the owner, so that a parallel commit can
// find the other shards of a transaction.
type ownedShards struct {
	// mu serializes updates. Readers use sorted without it.
	mu sync.Mutex
	// sorted is ordered by each shard's first key, which never changes during an ownership.
	sorted atomic.Pointer[[]*tenure]
}

// update adds t to the list or removes it. It is called after the owner t has started or stopped
// serving.
func (o *ownedShards) update(t *tenure) {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(o.all()), func(other *tenure) bool { return other == t })
	if t.Serves() {
		all = slices.Insert(all, firstAfter(all, t.Served().Start), t)
	}
	o.sorted.Store(&all)
}

func (o *ownedShards) all() []*tenure {
	if all := o.sorted.Load(); all != nil {
		return *all
	}
	return nil
}

// serving returns the owner on this member that serves all of span, or nil.
func (o *ownedShards) serving(span keyspace.Span) *tenure {
	all := o.all()
	if i := firstAfter(all, span.Start); i > 0 && all[i-1].Served().ContainsSpan(span) {
		return all[i-1]
	}
	return nil
}

// firstAfter returns the index of the first shard in all whose span starts after key.
func firstAfter(all []*tenure, key []byte) int {
	return sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].served.Load().Start, key) > 0 })
}
