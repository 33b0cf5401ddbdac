package grants

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/base/suggest"
)

// Apply is like Add, but also revokes the permissions of the user's role that u does not list, and
// updates the password. An empty password removes the user's password. Apply skips whatever is
// already up to date, so that repeating it does not invalidate clients' tokens.
func Apply(ctx context.Context, auth *clientv3.Client, cluster suggest.Cluster, u User, password string) error {
	if err := Add(ctx, auth, cluster, u, password); err != nil {
		return err
	}
	role, err := auth.RoleGet(ctx, u.Name)
	if err != nil {
		return err
	}
	wanted := u.permissions()
	for _, p := range role.Perm {
		key, end := string(p.Key), string(p.RangeEnd)
		if _, listed := wanted[key]; !listed || end != clientv3.GetPrefixRangeEnd(key) {
			if _, err := auth.RoleRevokePermission(ctx, u.Name, key, end); err != nil {
				return err
			}
		}
	}
	if password == "" {
		return removePassword(ctx, auth, u.Name)
	}
	return setPassword(ctx, auth, cluster, u.Name, password)
}

// OtherRoles returns the user's roles other than the one named after the user, which Apply manages.
// Those roles may grant access to further keys.
func OtherRoles(ctx context.Context, auth clientv3.Auth, name string) ([]string, error) {
	user, err := auth.UserGet(ctx, name)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(user.Roles, func(role string) bool { return role == name }), nil
}
