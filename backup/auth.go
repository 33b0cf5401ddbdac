package backup

import (
	"crypto/rand"
	"fmt"
	"slices"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// invalidName is the error for a name that etcd accepts up to 3.6.
const invalidName = "the name of %s %q is not valid UTF-8: create the %[1]s under another name in etcd, and delete the old %[1]s"

// AuthState converts a snapshot file's users and roles to kvd's auth state. If authentication is
// enabled, it generates a new token secret.
func AuthState(a *etcdfile.Auth) (*kvdpb.AuthState, error) {
	p := &kvdpb.AuthState{Enabled: a.Enabled, Revision: max(a.Revision, 1)}
	if a.Enabled {
		p.Secret = make([]byte, authstate.SecretBytes)
		if _, err := rand.Read(p.Secret); err != nil {
			return nil, fmt.Errorf("generate a secret: %w", err)
		}
	}
	for _, u := range a.Users {
		if !utf8.Valid(u.Name) {
			return nil, fmt.Errorf(invalidName, "user", u.Name)
		}
		roles := slices.Sorted(slices.Values(u.Roles))
		p.Users = append(p.Users, &kvdpb.AuthUser{
			Name: string(u.Name), PasswordHash: u.Password, NoPassword: u.Options.GetNoPassword(), Roles: roles, Generation: p.Revision,
		})
	}
	for _, r := range a.Roles {
		if !utf8.Valid(r.Name) {
			return nil, fmt.Errorf(invalidName, "role", r.Name)
		}
		role := &kvdpb.AuthRole{Name: string(r.Name)}
		for _, perm := range r.KeyPermission {
			role.Permissions = append(role.Permissions, &kvdpb.AuthPermission{
				Type: kvdpb.AuthPermission_Type(perm.PermType), Key: perm.Key, RangeEnd: perm.RangeEnd,
			})
		}
		slices.SortFunc(role.Permissions, func(a, b *kvdpb.AuthPermission) int { return slices.Compare(a.Key, b.Key) })
		p.Roles = append(p.Roles, role)
	}
	if _, err := authstate.FromProto(p); err != nil {
		return nil, fmt.Errorf("%w: %w", etcdfile.ErrCorrupt, err)
	}
	return p, nil
}

// AuthContents converts kvd's auth state to a snapshot file's form. It is the inverse of AuthState.
func AuthContents(s *authstate.State) etcdfile.Auth {
	return etcdfile.Auth{Enabled: s.Enabled(), Revision: s.Revision(), Users: usersOf(s), Roles: rolesOf(s)}
}

func usersOf(s *authstate.State) []*authpb.User {
	var users []*authpb.User
	for _, name := range s.Users() {
		u := s.User(name)
		users = append(users, &authpb.User{
			Name: []byte(name), Password: u.PasswordHash, Roles: u.Roles, Options: &authpb.UserAddOptions{NoPassword: u.NoPassword},
		})
	}
	return users
}

func rolesOf(s *authstate.State) []*authpb.Role {
	var roles []*authpb.Role
	for _, name := range s.Roles() {
		role := &authpb.Role{Name: []byte(name)}
		for _, p := range s.Role(name).Permissions {
			role.KeyPermission = append(role.KeyPermission, &authpb.Permission{
				PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.RangeEnd,
			})
		}
		roles = append(roles, role)
	}
	return roles
}
