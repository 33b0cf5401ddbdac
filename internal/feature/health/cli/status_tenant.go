package cli

import (
	"fmt"
	"io"

	"go.etcd.io/etcd/pkg/v3/flags"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// forOlderMembers wraps a function that prints a tenant's status. Members of an older release
// suggest commands without --tenant, which would run against the host cluster. The wrapper puts
// each such command in a subshell that selects the tenant.
func forOlderMembers(tenant suggest.Cluster, show func(io.Writer, *kvdpb.StatusResponse) error) func(io.Writer, *kvdpb.StatusResponse) error {
	return func(w io.Writer, s *kvdpb.StatusResponse) error {
		guard := func(command *string) {
			if s.Tenant == "" && *command != "" {
				*command = fmt.Sprintf("(export %s=%s; %s)", flags.FlagToEnv(cli.EtcdctlPrefix, cli.TenantFlag), tenant, *command)
			}
		}
		for _, p := range s.Problems {
			guard(&p.Command)
		}
		if s.Zones != nil {
			guard(&s.Zones.Command)
		}
		return show(w, s)
	}
}
