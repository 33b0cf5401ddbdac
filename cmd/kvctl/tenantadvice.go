package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/pkg/v3/flags"

	"github.com/kvd-io/kvd/internal/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// clusterOf returns the cluster for which a command suggests further commands. The tenant may come
// from the environment, so call it after connecting.
func clusterOf(cmd *cobra.Command) suggest.Cluster {
	if flag := cmd.Flag(tenantFlag); flag != nil {
		return suggest.Cluster(flag.Value.String())
	}
	return suggest.Host
}

// forOlderMembers guards the commands in a tenant's status that comes from a member of an older
// release. Those commands do not name the tenant, so they run in a subshell that selects it.
func forOlderMembers(tenant suggest.Cluster, show func(io.Writer, *kvdpb.StatusResponse) error) func(io.Writer, *kvdpb.StatusResponse) error {
	return func(w io.Writer, s *kvdpb.StatusResponse) error {
		guard := func(command *string) {
			if s.Tenant == "" && *command != "" {
				*command = fmt.Sprintf("(export %s=%s; %s)", flags.FlagToEnv(etcdctlPrefix, tenantFlag), tenant, *command)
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

// undeleteFlags returns the flags with which a tenant that a restore replaced can serve next to its
// replacement. The replacement has taken its name and its client CA, which two tenants cannot
// share.
func undeleteFlags(replaced *kvdpb.Tenant) string {
	if len(replaced.GetClientCa()) == 0 {
		return " --as OTHER"
	}
	return " --as OTHER --client-ca NEW-CA.crt\nTwo tenants cannot share a client CA, so pass an unused one. " +
		"kvctl --tenant OTHER needs no certificate from it."
}
