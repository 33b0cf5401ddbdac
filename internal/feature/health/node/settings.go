package node

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// differingSettings returns a warning for each setting that should be equal on all members and is
// not. It is no problem, because every rolling change of a setting passes through this state.
func differingSettings(members []*kvdpb.MemberStatus, hasTenants bool) (warnings []*kvdpb.Problem) {
	holders := map[string]map[string][]string{} // member names by setting and value
	for _, m := range members {
		for setting, value := range m.Report.GetSharedSettings() {
			if holders[setting] == nil {
				holders[setting] = map[string][]string{}
			}
			holders[setting][value] = append(holders[setting][value], cmp.Or(m.Name, fmt.Sprintf("%x", m.MemberId)))
		}
	}
	if hasTenants {
		delete(holders, "tenant-domain") // the tenants report this as a problem
	}
	for _, setting := range slices.Sorted(maps.Keys(holders)) {
		byValue := holders[setting]
		if len(byValue) < 2 {
			continue
		}
		var groups []string
		for _, value := range slices.Sorted(maps.Keys(byValue)) {
			slices.Sort(byValue[value])
			groups = append(groups, cmp.Or(value, "none")+" on "+strings.Join(byValue[value], ", "))
		}
		warnings = append(warnings, &kvdpb.Problem{
			Kind: kvdpb.Problem_SETTINGS_DIFFER,
			What: fmt.Sprintf("--%s differs between members (%s), so the cluster's behavior depends on which member leads or gets a request",
				setting, strings.Join(groups, "; ")),
			Advice: "give all members the same value, and restart the changed members one at a time",
		})
	}
	return warnings
}
