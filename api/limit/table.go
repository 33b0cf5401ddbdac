package limit

import (
	"bytes"
	"iter"
	"slices"
	"sort"
)

// table finds the limits that apply to a request. It is immutable.
type table struct {
	// everybody holds the rate limits that apply to all users. The map users holds the limits of
	// individual users, by user name.
	everybody prefixes
	users     map[string]prefixes
}

func newTable(limits []*limit) *table {
	by := map[string][]*limit{}
	for _, l := range limits {
		by[l.spec.User] = append(by[l.spec.User], l)
	}
	t := &table{users: map[string]prefixes{}}
	for user, some := range by {
		if user == "" {
			t.everybody = newPrefixes(some)
		} else {
			t.users[user] = newPrefixes(some)
		}
	}
	return t
}

// prefixes is a list of limits, sorted by key prefix. The prefixes that match a key are all
// prefixes of each other. So a lookup finds the longest match, and then follows the links in the
// field outer to the shorter ones.
type prefixes struct {
	limits []*limit
	// outer[i] is the index of the limit with the longest prefix that encloses the prefix of
	// limits[i], or -1 if there is none.
	outer []int
}

func newPrefixes(limits []*limit) prefixes {
	slices.SortFunc(limits, func(a, b *limit) int { return bytes.Compare(a.spec.Prefix, b.spec.Prefix) })
	p := prefixes{limits, make([]int, len(limits))}
	for i, l := range limits {
		p.outer[i] = p.around(l.spec.Prefix, i-1)
	}
	return p
}

// around returns the index of a limit whose prefix matches key, or -1 if there is none. It tries
// the limit at index i first, and then the limits whose prefixes enclose that limit's prefix,
// longest first.
func (p *prefixes) around(key []byte, i int) int {
	for i >= 0 && !bytes.HasPrefix(key, p.limits[i].spec.Prefix) {
		i = p.outer[i]
	}
	return i
}

// of yields all limits whose prefix matches the key.
func (p *prefixes) of(key []byte) iter.Seq[*limit] {
	return func(yield func(*limit) bool) {
		// Find the last prefix that sorts at or before the key. The longest match is either that
		// prefix or one that encloses it.
		last := sort.Search(len(p.limits), func(i int) bool { return bytes.Compare(p.limits[i].spec.Prefix, key) > 0 }) - 1
		for i := p.around(key, last); i >= 0; i = p.outer[i] {
			if !yield(p.limits[i]) {
				return
			}
		}
	}
}
