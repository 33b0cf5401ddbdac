package shard

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// ownedShards lists the tenures that serve on this member, so that a parallel commit can find the
// other shards of a transaction.
type ownedShards struct {
	// mu serializes updates. Readers use sorted without it.
	mu sync.Mutex
	// sorted is ordered by the first key, which a tenure never changes.
	sorted atomic.Pointer[[]*tenure]
}

// update is called after a tenure has begun or ceased to serve.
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

// serving returns the tenure that serves all of span, or nil.
func (o *ownedShards) serving(span keyspace.Span) *tenure {
	all := o.all()
	if i := firstAfter(all, span.Start); i > 0 && all[i-1].Served().ContainsSpan(span) {
		return all[i-1]
	}
	return nil
}

// firstAfter returns the index of the first tenure that starts after key.
func firstAfter(all []*tenure, key []byte) int {
	return sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].served.Load().Start, key) > 0 })
}
