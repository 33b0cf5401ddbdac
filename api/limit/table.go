package limit

import (
	"bytes"
	"slices"
	"sort"
)

// table finds the limits that apply to a request. It maps each user name to that user's limits,
// sorted by key prefix. The limits for all users have the empty name. A table is immutable.
//
// The prefixes that match a key are all prefixes of each other. So a lookup finds the longest
// match, and then follows the links in the field limit.outer to the shorter ones.
type table map[string][]*limit

// newTable returns a table of the limits, and sets their field outer. It returns nil if there are
// no limits.
func newTable(limits []*limit) *table {
	if len(limits) == 0 {
		return nil
	}
	t, byPrefix := table{}, func(a, b *limit) int { return bytes.Compare(a.spec.Prefix, b.spec.Prefix) }
	for _, l := range slices.SortedFunc(slices.Values(limits), byPrefix) {
		l.outer = t.longest(l.spec.User, l.spec.Prefix)
		t[l.spec.User] = append(t[l.spec.User], l)
	}
	return &t
}

// longest returns the user's limit with the longest prefix that matches the key, or nil. t may be
// nil.
func (t *table) longest(user string, key []byte) (l *limit) {
	if t == nil {
		return nil
	}
	// Find the last prefix that sorts at or before the key. The longest match is either that prefix
	// or one that encloses it.
	limits := (*t)[user]
	if i := sort.Search(len(limits), func(i int) bool { return bytes.Compare(limits[i].spec.Prefix, key) > 0 }); i > 0 {
		l = limits[i-1]
	}
	for l != nil && !bytes.HasPrefix(key, l.spec.Prefix) {
		l = l.outer
	}
	return l
}
