package grants

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Apply is like Add, but also revokes the permissions of the user's role that u does not list, and
// updates the password unless it is empty. It skips whatever is already up to date, so that
// repeating it does not invalidate clients' tokens.
func Apply(ctx context.Context, auth clientv3.Auth, u User, password string) error {
	if err := Add(ctx, auth, u, password); err != nil {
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
		return nil
	}
	return setPassword(ctx, auth, u.Name, password)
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

func setPassword(ctx context.Context, auth clientv3.Auth, name, password string) error {
	_, err := auth.Authenticate(ctx, name, password)
	if !errors.Is(err, rpctypes.ErrAuthFailed) && !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
		return err
	}
	if _, err := auth.UserChangePassword(ctx, name, password); err != nil {
		return err
	}
	switch _, err := auth.Authenticate(ctx, name, password); {
	case errors.Is(err, rpctypes.ErrAuthFailed):
		return fmt.Errorf("the user was created without a password, and cannot get one: run kvctl user delete %s, "+
			"and kvctl role delete %[1]s", name)
	case errors.Is(err, rpctypes.ErrAuthNotEnabled):
		return nil
	default:
		return err
	}
}
