package operations

import (
	"strconv"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// withClusterDefault fills in the default of the setting replicas, which depends on the cluster.
func withClusterDefault(v *clusterstate.View, s clusterstate.Setting) clusterstate.Setting {
	if s.Name != "replicas" {
		return s
	}
	unset := *v
	unset.Settings = &kvdpb.ClusterSettings{}
	s.Default = strconv.Itoa(max(unset.WantedReplicas(), clusterstate.DefaultReplicas))
	if !s.Set {
		s.Value = s.Default
	}
	return s
}
