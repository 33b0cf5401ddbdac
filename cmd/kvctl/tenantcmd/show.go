package tenantcmd

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func (t tenantCommands) list() *cobra.Command {
	req := &kvdpb.TenantListRequest{}
	cmd := &cobra.Command{
		Use:   "list",
		Short: "Lists tenants with their size, revision, request rate and clients",
		Long:  "Lists tenants, unhealthy ones first. With -w json, it prints the TenantListResponse message of kvd's API.",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return t.showList(cmd, req, showTenants) },
	}
	cmd.Flags().BoolVar(&req.Deleted, "deleted", false, "include deleted tenants")
	return cmd
}

func (t tenantCommands) show() *cobra.Command {
	return &cobra.Command{
		Use: "show <name>", Short: "Shows a tenant's URLs, limits and members", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return t.showList(cmd, &kvdpb.TenantListRequest{Name: args[0], Deleted: true}, showEachTenant)
		},
	}
}

func (t tenantCommands) showList(cmd *cobra.Command, req *kvdpb.TenantListRequest, show func(io.Writer, []*kvdpb.TenantStatus)) error {
	return t.withAdmin(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient, asJSON bool) error {
		resp, err := admin.List(ctx, req)
		switch {
		case err != nil:
			return err
		case asJSON:
			return output.WriteJSON(cmd.OutOrStdout(), resp)
		}
		columns := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
		show(columns, resp.Tenants)
		return columns.Flush()
	})
}

func showTenants(w io.Writer, all []*kvdpb.TenantStatus) {
	fmt.Fprintln(w, "NAME\tNUMBER\tSIZE\tQUOTA\tREVISION\tREQUESTS/S\tCLIENTS\tSEATS\tSTATE\tMEMORY")
	for _, s := range all {
		t, quota := s.Tenant, "none"
		if n := t.GetLimits().GetBytes(); n != 0 {
			quota = humanize.IBytes(n)
		}
		var members []string
		for _, member := range s.Seats {
			sign := map[kvdpb.Seat_State]string{kvdpb.Seat_JOINING: "+", kvdpb.Seat_LEAVING: "-"}[member.State]
			members = append(members, sign+output.OneLine(member.HostName))
		}
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%d\t%s\t%d\t%s\t%s\t%s\n", output.OneLine(t.GetName()), t.GetNumber(), output.FormatSize(s.Bytes), quota, s.Revision,
			output.FormatRate(s.RequestsPerSecond), s.Connections, strings.Join(members, ","), stateWords(s), output.FormatSize(s.MemoryBytes))
	}
	if len(all) == 0 {
		fmt.Fprintln(w, "(no tenants: create one with kvctl tenant create NAME)")
	}
}

func showEachTenant(w io.Writer, all []*kvdpb.TenantStatus) {
	for i, s := range all {
		if i > 0 {
			fmt.Fprintln(w)
		}
		t := s.Tenant
		fmt.Fprintf(w, "Tenant\t%s, number %d, cluster id %x, created %s\n",
			output.OneLine(t.GetName()), t.GetNumber(), t.GetClusterId(), showUnix(t.GetCreatedUnix()))
		fmt.Fprintf(w, "State\t%s\n", stateWords(s))
		fmt.Fprintf(w, "URLs\t%s\n", cmp.Or(output.OneLine(strings.Join(s.ClientUrls, ",")), "none"))
		fmt.Fprintf(w, "Client CA\t%s\n", authorityWords(t.GetClientCa()))
		if s.Closed {
			fmt.Fprintln(w, "Access\tclosed: it admits no clients until it has a client CA or authentication, or is marked with --open")
		} else if t.GetOpen() {
			fmt.Fprintln(w, "Access\topen: it admits clients without credentials unless it has its own authentication")
		}
		fmt.Fprintf(w, "Limits\t%s\n", FormatLimits(t.GetLimits()))
		fmt.Fprintf(w, "Use\t%s at revision %d, %s requests per second, %s, %d watches\n",
			output.FormatSize(s.Bytes), s.Revision, output.FormatRate(s.RequestsPerSecond),
			output.FormatCount(s.Connections, "connection"), s.Watches)
		fmt.Fprintf(w, "Memory\t%s on the member that holds the most\n", output.FormatSize(s.MemoryBytes))
		for _, member := range s.Seats {
			fmt.Fprintf(w, "Member\t%s (%x): %s\n", output.OneLine(member.HostName), member.MemberId, output.OneLine(memberWords(member)))
			for _, n := range member.Report.GetAdmission() {
				fmt.Fprintf(w, "Admission\t%s on %s: %s (%.3f s in total), %s\n",
					output.OneLine(n.Reason), output.OneLine(member.HostName),
					output.FormatCount(n.Waits, "wait"), n.WaitSeconds, output.FormatCount(n.Rejections, "rejection"))
			}
		}
	}
}

func showUnix(seconds int64) string { return time.Unix(seconds, 0).Format("2006-01-02 15:04 MST") }

func stateWords(s *kvdpb.TenantStatus) string {
	switch t := s.Tenant; t.GetState() {
	case kvdpb.Tenant_RESTORING:
		return "is being restored"
	case kvdpb.Tenant_DELETED:
		return "deleted, kept until " + showUnix(t.PurgeUnix)
	}
	if s.Closed && s.Trouble == "" {
		return "closed"
	}
	return cmp.Or(output.OneLine(s.Trouble), "well")
}

func memberWords(s *kvdpb.SeatStatus) string {
	r, role := s.Report, "follows"
	if r.GetLeader() == s.MemberId {
		role = "leads"
	}
	if r == nil {
		role = "its host does not answer"
	}
	return map[kvdpb.Seat_State]string{kvdpb.Seat_JOINING: "joins; ", kvdpb.Seat_LEAVING: "leaves; "}[s.State] + cmp.Or(r.GetFailure(), r.GetLacks(), role)
}

func authorityWords(text []byte) string {
	var names []string
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			names = append(names, fmt.Sprintf("%s, valid until %s", output.OneLine(c.Subject.String()), showUnix(c.NotAfter.Unix())))
		}
	}
	return cmp.Or(strings.Join(names, "; "), "none")
}

// FormatLimits formats a tenant's limits as the flags that set them, or as "none".
func FormatLimits(l *kvdpb.TenantLimits) string {
	var words []string
	for _, one := range []struct {
		flag string
		n    uint64
		size bool
	}{
		{"bytes", l.GetBytes(), true}, {"requests", l.GetRequests(), false}, {"writes", l.GetWrites(), false}, {"traffic", l.GetTraffic(), true},
		{"connections", l.GetConnections(), false}, {"watches", l.GetWatches(), false}, {"shards", l.GetShards(), false},
	} {
		if n := fmt.Sprint(one.n); one.n != 0 {
			if one.size {
				n = strings.ReplaceAll(humanize.IBytes(one.n), " ", "")
			}
			words = append(words, "--"+one.flag+" "+n)
		}
	}
	return cmp.Or(strings.Join(words, " "), "none")
}

func servesWords(resp *kvdpb.TenantResponse) string {
	words := "Tenant " + output.OneLine(resp.Tenant.GetTenant().GetName()) + " serves"
	if urls := resp.Tenant.GetClientUrls(); len(urls) > 0 {
		return words + " at " + output.OneLine(strings.Join(urls, ","))
	}
	return words + "."
}

// keptWords describes how long a deleted tenant is retained, and the command that undeletes it.
func keptWords(t *kvdpb.Tenant, more string) string {
	return fmt.Sprintf("is kept until %s: kvctl tenant undelete %s --number %d%s", showUnix(t.GetPurgeUnix()), output.OneLine(t.GetName()), t.GetNumber(), more)
}
