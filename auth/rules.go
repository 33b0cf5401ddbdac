package auth

import (
	"bytes"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Rules holds the permissions of one version of the users and roles.
type Rules struct {
	state *authstate.State
	// users caches the compiled *permissions by user name.
	users sync.Map
}

// NewRules returns the Rules for the users and roles in state.
func NewRules(state *authstate.State) *Rules { return &Rules{state: state} }

// Version returns the auth version of the rules (see authstate.State.Version).
func (r *Rules) Version() uint64 { return r.state.Version() }

// permissions is the union of the permissions of one user's roles.
type permissions struct {
	root        bool
	read, write ranges
}

// permissionsOf returns the permissions of a user; nil if there is no such user.
func (r *Rules) permissionsOf(name string) *permissions {
	if p, ok := r.users.Load(name); ok {
		return p.(*permissions)
	}
	u := r.state.User(name)
	if u == nil {
		return nil
	}
	p, _ := r.users.LoadOrStore(name, r.compile(u))
	return p.(*permissions)
}

func (r *Rules) compile(u *kvdpb.AuthUser) *permissions {
	p := &permissions{root: authstate.HasRole(u, authstate.Root)}
	var read, write []interval
	// An earlier release may have imported a user that lists a role any number of times.
	for _, name := range slices.Compact(slices.Sorted(slices.Values(u.Roles))) {
		for _, granted := range r.state.Role(name).GetPermissions() {
			// etcd before 3.4.25 and 3.5.8 stored permissions with an empty key or an inverted
			// range. As in etcd, those grant nothing, and neither does an unknown type.
			i := intervalOf(granted.Key, granted.RangeEnd)
			if len(i.start) == 0 || compareEnds(i.start, i.end) >= 0 {
				continue
			}
			switch granted.Type {
			case kvdpb.AuthPermission_READ:
				read = append(read, i)
			case kvdpb.AuthPermission_WRITE:
				write = append(write, i)
			case kvdpb.AuthPermission_READWRITE:
				read, write = append(read, i), append(write, i)
			}
		}
	}
	p.read, p.write = newRanges(read), newRanges(write)
	return p
}

// Caller is the user who sent a request, together with the version of the users and roles that the
// request is checked against.
type Caller struct {
	rules *Rules
	name  string
	// revision is the auth revision that the caller's token is valid for, or zero if there is no
	// user.
	revision uint64
}

// Named returns the Caller for a user who is already authenticated, such as the user of an open
// watch. An empty name returns an unauthenticated Caller.
func (r *Rules) Named(name string) *Caller {
	if name == "" {
		return &Caller{rules: r}
	}
	return &Caller{rules: r, name: name, revision: r.state.Revision()}
}

// Name returns the user name. It is empty for an unauthenticated caller.
func (c *Caller) Name() string { return c.name }

// interval is a range of user keys. A nil end means no upper bound.
type interval struct{ start, end []byte }

// intervalOf converts etcd's key and range end to an interval.
func intervalOf(key, rangeEnd []byte) interval {
	switch {
	case len(rangeEnd) == 0:
		return interval{key, append(bytes.Clone(key), 0)}
	case authstate.OpenEnd(rangeEnd):
		return interval{key, nil}
	}
	return interval{key, rangeEnd}
}

// compareEnds compares two interval ends. nil sorts last.
func compareEnds(a, b []byte) int {
	switch {
	case a == nil && b == nil:
		return 0
	case a == nil:
		return 1
	case b == nil:
		return -1
	}
	return bytes.Compare(a, b)
}

// ranges is a set of keys, stored as sorted intervals that neither overlap nor touch.
type ranges []interval

// newRanges merges intervals that overlap or touch, so that two adjacent permissions cover a
// request that spans both.
func newRanges(all []interval) ranges {
	all = slices.Clone(all)
	slices.SortFunc(all, func(a, b interval) int { return bytes.Compare(a.start, b.start) })
	var out ranges
	for _, i := range all {
		if n := len(out); n > 0 && (out[n-1].end == nil || bytes.Compare(i.start, out[n-1].end) <= 0) {
			if compareEnds(i.end, out[n-1].end) > 0 {
				out[n-1].end = i.end
			}
			continue
		}
		out = append(out, i)
	}
	return out
}

// around returns the interval that holds key; ok is false if none does.
func (r ranges) around(key []byte) (in interval, ok bool) {
	// Find the last interval that begins at or before key.
	i, found := slices.BinarySearchFunc(r, key, func(i interval, key []byte) int { return bytes.Compare(i.start, key) })
	if !found {
		i--
	}
	if i < 0 || (r[i].end != nil && bytes.Compare(key, r[i].end) >= 0) {
		return interval{}, false
	}
	return r[i], true
}

// cover reports whether the set contains every key of the range given by etcd's key and range end.
func (r ranges) cover(key, rangeEnd []byte) bool {
	in, ok := r.around(key)
	switch {
	case !ok:
		return false
	case len(rangeEnd) == 0:
		return true
	case authstate.OpenEnd(rangeEnd):
		return in.end == nil
	}
	return compareEnds(rangeEnd, in.end) <= 0
}
