package auth

import (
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
			i := intervalOf(granted.Key, granted.RangeEnd)
			if granted.Type != kvdpb.AuthPermission_WRITE {
				read = append(read, i)
			}
			if granted.Type != kvdpb.AuthPermission_READ {
				write = append(write, i)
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
