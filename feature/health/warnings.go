package health

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/feature/adopt/files"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// accessWarnings reports settings that give clients more access than the operator expects.
func (h *Health) accessWarnings(members []*kvdpb.MemberStatus) (warnings []*kvdpb.Problem) {
	view := h.c.Placement.View()
	var exposed []string
	for _, m := range members {
		if slices.ContainsFunc(m.Report.GetCertificates(), (*kvdpb.CertificateLife).GetAcceptsClients) {
			exposed = append(exposed, safety.Name(view, m.MemberId))
		}
	}
	if len(exposed) > 0 {
		warnings = append(warnings, &kvdpb.Problem{
			Kind: kvdpb.Problem_PEER_PORT_ACCEPTS_CLIENTS, Advice: certfile.Advice,
			What: fmt.Sprintf("on %s, %s", strings.Join(exposed, ", "), certfile.Risk),
		})
	}
	if h.c.Config.AuthBootstrap && !view.Auth.Enabled() {
		warnings = append(warnings, &kvdpb.Problem{
			Kind: kvdpb.Problem_AUTH_DISABLED, MemberId: h.c.Member,
			What: fmt.Sprintf("authentication is disabled, but %s has --auth-bootstrap and will enable it at a restart",
				safety.Name(view, h.c.Member)),
			Advice:  "remove that setting from all members, or create the user root and the users of your clients, and run",
			Command: textutil.HostCluster.Command("auth enable"),
		})
	}
	return warnings
}

// keptEtcdDir returns the absolute path of a data directory if it still has etcd's files.
func keptEtcdDir(dir string) string {
	if dir == "" || !files.Kept(dir) {
		return ""
	}
	absolute, _ := filepath.Abs(dir) // fails only without a working directory
	return cmp.Or(absolute, dir)
}

// keptEtcdFiles returns a warning if members still have the files that they were converted from.
func keptEtcdFiles(members []*kvdpb.MemberStatus) []*kvdpb.Problem {
	var places []string
	for _, m := range members {
		if dir := m.Report.GetKeptEtcdDir(); dir != "" {
			places = append(places, fmt.Sprintf("%s (%s)", cmp.Or(m.Name, fmt.Sprintf("%x", m.MemberId)), dir))
		}
	}
	if len(places) == 0 {
		return nil
	}
	return []*kvdpb.Problem{{
		Kind:   kvdpb.Problem_ETCD_FILES_KEPT,
		What:   "etcd's files from before the conversion use disk space and keep old values on " + strings.Join(places, ", "),
		Advice: "once you no longer need kvctl adopt undo, run kvctl adopt finish with the data directory on each of these members",
	}}
}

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

// uncheckedShards returns a warning for each member whose corruption checks do not finish.
func uncheckedShards(status *kvdpb.StatusResponse) (warnings []*kvdpb.Problem) {
	for _, m := range status.Members {
		var l shardList
		for _, id := range m.Report.GetUncheckedShards() {
			l.add(id)
		}
		if l.count == 0 {
			continue
		}
		p := &kvdpb.Problem{
			Kind: kvdpb.Problem_CORRUPTION_CHECK_UNFINISHED, MemberId: m.MemberId, Shards: l.ids, ShardCount: l.count,
			What:   "the corruption check of " + plural(l, "on "+m.Name+" did not finish"),
			Advice: "see that member's log for the reason; the check is retried automatically",
		}
		if status.Tenant != "" {
			p.Advice = textutil.ContactHostAdministrator
		}
		warnings = append(warnings, p)
	}
	return warnings
}
