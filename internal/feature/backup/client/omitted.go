package client

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	tenantclient "github.com/kvd-io/kvd/internal/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxNamed limits the tenants that one message names.
const maxNamed = 10

// IncludeTenants is the advice for a continuous backup that omits tenants.
const IncludeTenants = "To include all tenants, run: kvctl cluster settings set " + tenantsSetting + " on"

// ServingTenants returns a cluster's tenants. It returns none for a tenant.
func ServingTenants(ctx context.Context, f tenantclient.Fleet) ([]*kvdpb.TenantStatus, error) {
	tenants, _, err := f.List(ctx)
	if err != nil && status.Code(err) != codes.Unimplemented {
		return nil, fmt.Errorf("cannot list the tenants: %w", err)
	}
	return tenants, nil
}

// TenantNames returns the sorted names of tenants.
func TenantNames(tenants []*kvdpb.TenantStatus) (names []string) {
	for _, t := range tenants {
		names = append(names, t.Tenant.Name)
	}
	slices.Sort(names)
	return names
}

// ExpectedTenants returns the tenants that the host cluster's backup must store. A tenant's backup
// is paused while the tenant is the standby of a migration.
func ExpectedTenants(ctx context.Context, f tenantclient.Fleet) ([]*kvdpb.TenantStatus, error) {
	tenants, err := ServingTenants(ctx, f)
	return slices.DeleteFunc(tenants, func(t *kvdpb.TenantStatus) bool {
		if includedWriter(t).ArchiverReport != nil {
			return false
		}
		s, err := stateOf(ctx, f, t.Tenant.Name)
		return err == nil && s.Standby
	}), err
}

// awaitTenants waits for up to startTimeout until the backup has a snapshot of every expected
// tenant, and returns those tenants.
func awaitTenants(ctx context.Context, f tenantclient.Fleet) ([]*kvdpb.TenantStatus, error) {
	for until := time.Now().Add(startTimeout); ; {
		tenants, err := ExpectedTenants(ctx, f)
		if err != nil || !slices.ContainsFunc(tenants, lacksSnapshot) || time.Now().After(until) {
			return tenants, err
		}
		if !timeutil.Sleep(ctx, time.Second) {
			return nil, ctx.Err()
		}
	}
}

func lacksSnapshot(t *kvdpb.TenantStatus) bool { return includedWriter(t).GetBaseRevision() == 0 }

// includesTenants reports whether the backup included the tenants when it stored config.
func includesTenants(config *kvdpb.ArchiveConfig) bool {
	return config.GetIncludesTenants() || config.GetSettings()[tenantsSetting] == "on"
}

// DescribeTenants returns a phrase such as "2 tenants (a, b)".
func DescribeTenants(names []string) string {
	switch n := len(names); {
	case n == 1:
		return "tenant " + names[0]
	case n > maxNamed:
		return fmt.Sprintf("%d tenants (%s and %d more)", n, strings.Join(names[:maxNamed], ", "), n-maxNamed)
	default:
		return fmt.Sprintf("%d tenants (%s)", n, strings.Join(names, ", "))
	}
}
