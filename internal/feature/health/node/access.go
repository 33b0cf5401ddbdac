package node

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/net/certfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/safety"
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
			Command: suggest.Host.Command("auth enable"),
		})
	}
	return warnings
}
