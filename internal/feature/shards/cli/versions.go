package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"text/tabwriter"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func newVersionsCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "versions",
		Short: "Shows each member's kvd version and the cluster compatibility level",
		Long: `Shows each member's kvd version and the cluster compatibility level. The level determines which
features and formats the members may use with each other. It is raised automatically once all
members support the next level, unless the raise-level setting is off.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cli.WithClient(cmd, global, func(ctx context.Context, _ *clientv3.Client, admin kvdpb.ShardAdminClient) error {
				response, err := admin.Versions(ctx, &kvdpb.VersionsRequest{})
				if status.Code(err) == codes.Unimplemented {
					return exitcode.Wrap(cobrautl.ExitBadFeature, fmt.Errorf(
						"this member runs a kvd release without compatibility levels: query a member that has been upgraded"))
				}
				if err != nil {
					return err
				}
				return showVersions(cmd.OutOrStdout(), global.OutputFormat, response)
			})
		},
	}
}

// versionsJSON is the JSON form of the cluster compatibility level and the members' versions.
type versionsJSON struct {
	Level    uint32              `json:"level"`
	HeldBack string              `json:"held_back"`
	Members  []memberVersionJSON `json:"members"`
}

type memberVersionJSON struct {
	ID        string `json:"id"`
	Name      string `json:"name"`
	Version   string `json:"version"`
	Connected bool   `json:"connected"`
	Newest    uint32 `json:"newest_level"`
	Stamped   uint32 `json:"stamped_level"`
}

func showVersions(w io.Writer, format string, response *kvdpb.VersionsResponse) error {
	switch format {
	case "json":
		all := versionsJSON{Level: response.Level, HeldBack: response.HeldBack, Members: []memberVersionJSON{}}
		for _, m := range response.Members {
			all.Members = append(all.Members, memberVersionJSON{
				ID: strconv.FormatUint(m.MemberId, 16), Name: m.Name, Version: m.Version,
				Connected: m.Connected, Newest: m.NewestLevel, Stamped: m.StampedLevel,
			})
		}
		return json.NewEncoder(w).Encode(all)
	case "simple", "table":
	default:
		return exitcode.Wrap(cobrautl.ExitBadFeature, fmt.Errorf("unsupported output format: use simple, table or json"))
	}
	fmt.Fprintf(w, "The cluster is at level %d.", response.Level)
	if response.HeldBack != "" {
		fmt.Fprintf(w, " It does not rise: %s.", output.OneLine(response.HeldBack))
	}
	fmt.Fprint(w, "\n\n")
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "ID\tNAME\tVERSION\tKNOWS LEVELS UP TO\tDATA MARKED WITH")
	for _, m := range response.Members {
		newest, stamped := fmt.Sprint(m.NewestLevel), fmt.Sprint(m.StampedLevel)
		if !m.Connected {
			newest, stamped = "?", "?"
		}
		fmt.Fprintf(columns, "%x\t%s\t%s\t%s\t%s\n", m.MemberId, output.OneLine(m.Name), output.MemberVersion(m), newest, stamped)
	}
	return columns.Flush()
}
