package fence

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// reserved is the role that marks a cluster as writable but not ready for clients. Adding a role
// works with or without auth, and uses no revision.
const reserved = "kvd-reserved"

// Reserve keeps proxies from switching to a cluster while a tool brings it up to date.
func Reserve(ctx context.Context, client *clientv3.Client) error {
	f := fence{client: client}
	return f.retrier().Do(ctx, "reserving the cluster", func(ctx context.Context) error {
		_, err := client.RoleAdd(ctx, reserved)
		if errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
			return nil
		}
		return err
	})
}

// Release undoes Reserve, so that proxies may switch to the cluster.
func Release(ctx context.Context, client *clientv3.Client) error {
	f := fence{client: client}
	return f.retrier().Do(ctx, "releasing the cluster", func(ctx context.Context) error {
		_, err := client.RoleDelete(ctx, reserved)
		if errors.Is(err, rpctypes.ErrRoleNotFound) {
			return nil
		}
		return err
	})
}

// Reserved checks once whether a cluster is reserved.
func Reserved(ctx context.Context, client *clientv3.Client) (bool, error) {
	resp, err := client.RoleList(ctx)
	if err != nil {
		return false, err
	}
	return slices.Contains(resp.Roles, reserved), nil
}
