package limit

import (
	"bytes"
	"iter"
	"slices"
	"sort"
)

// table finds the limits that apply to a request. It is immutable.
type table struct {
	// everybody holds the limits that apply to all users, and users the limits of each user.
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

// prefixes are limits, sorted by prefix. The prefixes of a key are nested, so outer leads from the
// longest to all others.
type prefixes struct {
	limits []*limit
	// outer has, for each limit, the index of the next limit whose prefix contains its own, or -1.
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

// around follows outer from a limit to the first limit that covers a key.
func (p *prefixes) around(key []byte, i int) int {
	for i >= 0 && !bytes.HasPrefix(key, p.limits[i].spec.Prefix) {
		i = p.outer[i]
	}
	return i
}

// of yields the limits whose prefix a key begins with.
func (p *prefixes) of(key []byte) iter.Seq[*limit] {
	return func(yield func(*limit) bool) {
		// The longest match is the last prefix at or before the key, or contains that prefix.
		last := sort.Search(len(p.limits), func(i int) bool { return bytes.Compare(p.limits[i].spec.Prefix, key) > 0 }) - 1
		for i := p.around(key, last); i >= 0; i = p.outer[i] {
			if !yield(p.limits[i]) {
				return
			}
		}
	}
}
