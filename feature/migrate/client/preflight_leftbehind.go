package client

import (
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxNames limits how many tenants, settings or rate limits one message of LeftBehind lists by
// name.
const maxNames = 10

// LeftBehind returns messages about the parts of a source that a migration does not copy, such as
// tenants, settings and rate limits. Each message says what to do about it. The list is empty for
// an etcd source.
func LeftBehind(ctx context.Context, client *clientv3.Client) ([]string, error) {
	conn := client.ActiveConnection()
	admin := kvdpb.NewShardAdminClient(conn)
	tenants, tenantsErr := kvdpb.NewTenantAdminClient(conn).List(ctx, &kvdpb.TenantListRequest{})
	settings, settingsErr := admin.Settings(ctx, &kvdpb.SettingsRequest{})
	limits, limitsErr := admin.Limits(ctx, &kvdpb.LimitsRequest{})
	now, statusErr := kvdpb.NewStandbyAdminClient(conn).Status(ctx, &kvdpb.StandbyStatusRequest{})
	for _, err := range []error{tenantsErr, settingsErr, limitsErr, statusErr} {
		if err != nil && status.Code(err) != codes.Unimplemented {
			return nil, fmt.Errorf("read the tenants and the configuration: %w", err)
		}
	}
	items := []string{}
	add := func(format string, names []string) {
		if len(names) > maxNames {
			names = append(names[:maxNames], fmt.Sprintf("and %d more", len(names)-maxNames))
		}
		if len(names) > 0 {
			items = append(items, fmt.Sprintf(format, strings.Join(names, ", ")))
		}
	}
	var tenantNames, settingNames, limitNames []string
	for _, t := range tenants.GetTenants() {
		tenantNames = append(tenantNames, t.GetTenant().GetName())
	}
	add("tenants (%s): they keep running on the source until you migrate each one", tenantNames)
	isTenant := now.GetCapabilities().GetTenantLimits() != nil
	if isTenant {
		items = append(items, "the tenant's limits, port, client CA and inclusion in its host's backup: configure them in the destination")
	}
	for _, s := range settings.GetSettings() {
		switch {
		case s.Name == "backup-target" && s.Set && s.Value != "":
			items = append(items, "the continuous backup: start one in the destination after the cutover, with a new target")
		case s.Set && (s.Value != s.Default || clusterstate.HasAutoDefault(s.Name)) && !strings.HasPrefix(s.Name, "backup-"):
			settingNames = append(settingNames, s.Name)
		}
	}
	add("cluster settings (%s): set them in the destination", settingNames)
	for _, l := range limits.GetLimits() {
		if name := l.GetLimit().GetName(); !isTenant || name != "tenant" { // the host imposes that limit
			limitNames = append(limitNames, name)
		}
	}
	add("rate limits (%s): set them in the destination", limitNames)
	return items, nil
}
