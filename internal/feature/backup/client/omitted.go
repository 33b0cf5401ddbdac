package client

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	tenantclient "github.com/kvd-io/kvd/internal/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A snapshot never holds tenants, and a continuous backup holds them only on request. Every command
// that saves or checks one says which tenants it leaves out.

const (
	// listTimeout keeps members that are down from delaying a command for long.
	listTimeout = 10 * time.Second
	// maxNamed limits the tenants that one message names.
	maxNamed = 10
)

// IncludeTenants is the advice for a continuous backup that omits tenants.
const IncludeTenants = "To include all tenants, run: kvctl cluster settings set " + tenantsSetting + " on"

// TenantNames returns the sorted names of a cluster's tenants. It returns none for a tenant, for
// etcd, and for a release without tenants.
func TenantNames(ctx context.Context, conn tenantclient.Conn) (names []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	list, err := kvdpb.NewTenantAdminClient(conn).List(ctx, &kvdpb.TenantListRequest{})
	if status.Code(err) == codes.Unimplemented {
		return nil, nil
	}
	for _, s := range list.GetTenants() {
		if s.Tenant.GetState() == kvdpb.Tenant_SERVING {
			names = append(names, s.Tenant.GetName())
		}
	}
	slices.Sort(names)
	return names, tenantclient.Plain(err)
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

// warnOmitted says that what, such as "the snapshot", lacks the named tenants. err is the error of
// listing them.
func warnOmitted(say Printer, what, advice string, names []string, err error) {
	switch {
	case err != nil:
		say("Warning: %s includes no tenants, and kvctl cannot check whether the cluster has any: %v", what, err)
	case len(names) > 0:
		say("Warning: %s does not include %s. %s", what, DescribeTenants(names), advice)
	}
}

// WarnSnapshotOmitsTenants prints a warning if a cluster whose snapshot was saved has tenants.
func WarnSnapshotOmitsTenants(ctx context.Context, conn tenantclient.Conn, say Printer) {
	names, err := TenantNames(ctx, conn)
	warnOmitted(say, "the snapshot", "Save each tenant with: kvctl --tenant NAME snapshot save FILE", names, err)
}

// WarnBackupOmitsTenants prints a warning if a cluster has tenants that its continuous backup does
// not include.
func WarnBackupOmitsTenants(ctx context.Context, f tenantclient.Fleet, say Printer) {
	if s, err := stateOf(ctx, f, ""); err == nil && s.Tenants {
		return
	}
	names, err := TenantNames(ctx, f.Host)
	warnOmitted(say, "the backup", IncludeTenants, names, err)
}

// WarnOmitsTenants prints a warning if the cluster had tenants at the given time that the backup
// did not include. The zero time is the end of the backup.
func (b *Backup) WarnOmitsTenants(ctx context.Context, at time.Time, say Printer) {
	config, _ := b.configAt(ctx, at) // without a configuration, the backup names no tenants
	warnUnrecorded(say, config)
}

// warnUnrecorded prints a warning if a stored configuration lists tenants without backing them up.
func warnUnrecorded(say Printer, config *kvdpb.ArchiveConfig) {
	if config.GetSettings()[tenantsSetting] == "on" {
		return
	}
	var names []string
	for _, t := range config.GetTenants() {
		names = append(names, t.Name)
	}
	slices.Sort(names)
	warnOmitted(say, "the backup", "The cluster's setting "+tenantsSetting+" was off.", names, nil)
}
