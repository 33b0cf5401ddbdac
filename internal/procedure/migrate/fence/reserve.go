package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
)

// reserved is the name of a role that serves as a marker: while the role exists, the cluster
// accepts writes but is not ready for clients. A role is used because adding one works with or
// without authentication, and consumes no revision.
const reserved = "kvd-reserved"

// Reserve marks a cluster as not ready for clients, so that proxies do not switch to it while a
// migration is still bringing it up to date.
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

// Reserved reports whether Reserve has marked the cluster as not ready for clients. It does not
// retry.
func Reserved(ctx context.Context, client *clientv3.Client) (bool, error) {
	resp, err := client.RoleList(ctx)
	if err != nil {
		return false, err
	}
	return slices.Contains(resp.Roles, reserved), nil
}

// ErrReserved means that a cluster has been replaced, and is only kept in sync for a rollback.
var ErrReserved = fmt.Errorf("the source is reserved for the rollback of another migration (role %s), so %w", reserved, ErrForeign)

// CheckUnreserved returns ErrReserved if Reserve has marked the cluster.
func CheckUnreserved(ctx context.Context, client *clientv3.Client) error {
	return (&fence{}).retrier().Do(ctx, "reading the roles", func(ctx context.Context) error {
		marked, err := Reserved(ctx, client)
		if marked {
			return retry.Final(ErrReserved)
		}
		return err
	})
}
