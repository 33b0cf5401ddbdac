package poll

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Traffic sums the traffic that members report, by prefix, client or user.
type Traffic map[string]*kvdpb.Traffic

// Add adds one member's traffic for name.
func (t Traffic) Add(name string, more *kvdpb.Traffic) {
	if t[name] == nil {
		t[name] = &kvdpb.Traffic{}
	}
	t[name].Reads += more.GetReads()
	t[name].Writes += more.GetWrites()
}

// Busiest returns up to n names, those with the most requests first.
func (t Traffic) Busiest(n int) []string {
	names := slices.SortedFunc(maps.Keys(t), func(a, b string) int {
		return cmp.Or(cmp.Compare(t[b].Reads+t[b].Writes, t[a].Reads+t[a].Writes), cmp.Compare(a, b))
	})
	return names[:min(n, len(names))]
}
