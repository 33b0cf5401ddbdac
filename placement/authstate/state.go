package authstate

import (
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

const (
	// Root is the name of the user that authentication requires, and of the role that has all
	// permissions.
	Root = "root"
	// SecretBytes is the size of the secret that signs simple tokens.
	SecretBytes = 32
	// firstRevision is the auth revision of a new cluster, as in etcd.
	firstRevision = 1
	// maxRecent is the number of command outcomes that are kept to detect retries. It affects the
	// replicated state, so it must never change.
	maxRecent = 64
)

// State holds the users and roles. It is immutable, and callers must not modify what its methods
// return.
type State struct {
	enabled  bool
	revision uint64
	secret   []byte
	users    map[string]*kvdpb.AuthUser
	roles    map[string]*kvdpb.AuthRole
	recent   []*kvdpb.AuthOutcome
	// standby is nil unless the cluster is a standby. Proto does not include it.
	standby *Standby
	// fenced is set while a migration blocks the cluster. Proto does not include it.
	fenced bool
}

var empty = &State{revision: firstRevision}

// New returns the state of a new cluster: no users, no roles, auth off.
func New() *State { return empty }

// Enabled reports whether auth is on.
func (s *State) Enabled() bool { return s.enabled }

// Revision is etcd's auth revision.
func (s *State) Revision() uint64 { return s.revision }

// Version returns the auth version, which is zero while auth is off and equals the auth revision
// otherwise. On a standby, the version also encodes the replication session, so it differs in each
// session.
func (s *State) Version() uint64 {
	version := uint64(0)
	if s.enabled {
		version = s.revision
	}
	if s.fenced && s.standby == nil {
		version |= ownership.AuthFenced
	}
	return s.standby.mark(version)
}

// WithFence returns the state with or without [ownership.AuthFenced] in its version. It returns s
// itself if nothing changes.
func (s *State) WithFence(fenced bool) *State {
	if s.fenced == fenced {
		return s
	}
	next := *s
	next.fenced = fenced
	return &next
}

// Secret returns the key that signs simple tokens. It must never be logged or displayed.
func (s *State) Secret() []byte { return s.secret }

// User returns a user; nil if there is none.
func (s *State) User(name string) *kvdpb.AuthUser { return s.users[name] }

// Role returns a role; nil if there is none.
func (s *State) Role(name string) *kvdpb.AuthRole { return s.roles[name] }

// Users returns the names of all users, sorted.
func (s *State) Users() []string { return slices.Sorted(maps.Keys(s.users)) }

// Roles returns the names of all roles, sorted.
func (s *State) Roles() []string { return slices.Sorted(maps.Keys(s.roles)) }

// Proto returns the state as a message, in a deterministic order. The message shares users and
// roles with the state.
func (s *State) Proto() *kvdpb.AuthState {
	p := s.Meta()
	for _, name := range s.Users() {
		p.Users = append(p.Users, s.users[name])
	}
	for _, name := range s.Roles() {
		p.Roles = append(p.Roles, s.roles[name])
	}
	return p
}

// Meta returns the state as a message, without users and roles.
func (s *State) Meta() *kvdpb.AuthState {
	return &kvdpb.AuthState{Enabled: s.enabled, Revision: s.revision, Secret: s.secret, Recent: s.recent}
}

// FromProto builds a state from p and takes ownership of p. It returns an error if p is
// inconsistent. A nil p gives the state of a new cluster.
func FromProto(p *kvdpb.AuthState) (*State, error) {
	if p == nil || p.Revision == 0 {
		if len(p.GetUsers())+len(p.GetRoles()) > 0 || p.GetEnabled() {
			return nil, fmt.Errorf("auth state of revision 0 with users or roles")
		}
		return New(), nil
	}
	s := &State{
		enabled: p.Enabled, revision: p.Revision, secret: p.Secret, recent: p.Recent,
		users: make(map[string]*kvdpb.AuthUser, len(p.Users)), roles: make(map[string]*kvdpb.AuthRole, len(p.Roles)),
	}
	for _, u := range p.Users {
		if u.GetName() == "" || s.users[u.Name] != nil {
			return nil, fmt.Errorf("auth state with a user %q that has no name or stands there twice", u.GetName())
		}
		s.users[u.Name] = u
	}
	for _, r := range p.Roles {
		if r.GetName() == "" || s.roles[r.Name] != nil {
			return nil, fmt.Errorf("auth state with a role %q that has no name or stands there twice", r.GetName())
		}
		s.roles[r.Name] = r
	}
	if s.enabled && (s.checkRoot() != nil || len(s.secret) < SecretBytes) {
		return nil, fmt.Errorf("auth is on without a root user or without a secret")
	}
	return s, nil
}

// checkRoot returns an error unless the root user exists and could turn auth off again.
func (s *State) checkRoot() error {
	u := s.users[Root]
	switch {
	case u == nil:
		return rpctypes.ErrGRPCRootUserNotExist
	case !HasRole(u, Root):
		return rpctypes.ErrGRPCRootRoleNotExist
	}
	return nil
}

// HasRole reports whether a user has a role.
func HasRole(u *kvdpb.AuthUser, role string) bool {
	_, ok := slices.BinarySearch(u.GetRoles(), role)
	return ok
}
