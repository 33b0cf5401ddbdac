package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// reserved is the name of a role that serves as a marker: while the role exists, the cluster
// accepts writes but is not ready for clients. A role is used because adding one works with or
// without authentication, and consumes no revision.
const reserved = "kvd-reserved"

// ownerPrefix begins the name of a second role, which ends with the incarnation ID of the cluster
// that made the reservation. Without the marker, that role has no meaning.
const ownerPrefix = reserved + "-by-"

func ownerRole(incarnation uint64) string { return fmt.Sprintf("%s%016x", ownerPrefix, incarnation) }

// IsReservation reports whether a role is one that Reserve adds.
func IsReservation(role string) bool { return role == reserved || strings.HasPrefix(role, ownerPrefix) }

// Reservation describes the roles that Reserve has added to a cluster.
type Reservation struct {
	// Active means that the cluster is not ready for clients.
	Active bool
	// owners is empty for a reservation by an older release or by a cluster below level 7.
	owners []string
}

// ReadReservation returns a cluster's reservation.
func ReadReservation(ctx context.Context, client *clientv3.Client) (r Reservation, err error) {
	err = retrier.Do(ctx, "reading the roles", func(ctx context.Context) error {
		resp, err := client.RoleList(ctx)
		if err == nil {
			r.Active = slices.Contains(resp.Roles, reserved)
			r.owners = slices.DeleteFunc(resp.Roles, func(role string) bool { return !strings.HasPrefix(role, ownerPrefix) })
		}
		return err
	})
	return r, err
}

func (r Reservation) others(incarnation uint64) []string {
	return slices.DeleteFunc(slices.Clone(r.owners), func(role string) bool { return role == ownerRole(incarnation) })
}

// Check fails if the reservation belongs to another incarnation.
func (r Reservation) Check(incarnation uint64) error {
	if others := r.others(incarnation); r.Active && len(others) > 0 {
		return fmt.Errorf("it is reserved for the rollback of another cluster or an earlier incarnation (role %s)", others[0])
	}
	return nil
}

// Reserve marks a cluster as not ready for clients, so that proxies do not switch to it while a
// migration is still bringing it up to date. The incarnation replaces the owner of the current
// reservation.
func Reserve(ctx context.Context, client *clientv3.Client, current Reservation, incarnation uint64) error {
	err := deleteRoles(ctx, client, current.others(incarnation)...)
	if err == nil && !current.Active {
		err = addRole(ctx, client, reserved)
	}
	if own := ownerRole(incarnation); err == nil && incarnation != 0 && !slices.Contains(current.owners, own) {
		err = addRole(ctx, client, own)
	}
	return err
}

// Release undoes Reserve, so that proxies may switch to the cluster.
func Release(ctx context.Context, client *clientv3.Client) error {
	r, err := ReadReservation(ctx, client)
	if err != nil {
		return err
	}
	return deleteRoles(ctx, client, append(r.owners, reserved)...)
}

func addRole(ctx context.Context, client *clientv3.Client, role string) error {
	return retrier.Do(ctx, "adding the role "+role, func(ctx context.Context) error {
		_, err := client.RoleAdd(ctx, role)
		if errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
			return nil
		}
		return err
	})
}

func deleteRoles(ctx context.Context, client *clientv3.Client, roles ...string) error {
	for _, role := range roles {
		err := retrier.Do(ctx, "deleting the role "+role, func(ctx context.Context) error {
			_, err := client.RoleDelete(ctx, role)
			return err
		})
		if err != nil && !errors.Is(err, rpctypes.ErrRoleNotFound) {
			return err
		}
	}
	return nil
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
	r, err := ReadReservation(ctx, client)
	if r.Active {
		return ErrReserved
	}
	return err
}
