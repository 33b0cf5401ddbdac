package operations

import (
	"slices"
	"strconv"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// withClusterDefault fills in the defaults that depend on the cluster: those of replicas and
// split-bytes.
func withClusterDefault(v *clusterstate.View, s clusterstate.Setting) clusterstate.Setting {
	switch s.Name {
	case "replicas":
		unset := *v
		unset.Settings = &kvdpb.ClusterSettings{}
		s.Default = strconv.Itoa(max(unset.WantedReplicas(), clusterstate.DefaultReplicas))
	case "split-bytes":
		grown := uint64(grownSplitBytes(clusterstate.BalanceSettings(&kvdpb.ClusterSettings{}).SplitBytes, v.Map.Live()))
		all := clusterstate.Settings(&kvdpb.ClusterSettings{SplitBytes: &grown})
		s.Default = all[slices.IndexFunc(all, func(other clusterstate.Setting) bool { return other.Name == s.Name })].Value
	default:
		return s
	}
	if !s.Set {
		s.Value = s.Default
	}
	return s
}
