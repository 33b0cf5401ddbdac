package admincmd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/healthcmd"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewClusterCommand returns `kvctl cluster`.
func NewClusterCommand(global *command.GlobalFlags) *cobra.Command {
	cluster := &cobra.Command{
		Use:     "cluster <subcommand>",
		Short:   "Shows and changes the settings of the whole cluster, and shows the members' versions",
		GroupID: command.NewClusterMaintenanceGroup().ID,
	}
	settings := &cobra.Command{
		Use:   "settings [list | set <name> <value> | reset <name>]",
		Short: "Shows and changes cluster settings",
		Long: `Shows and changes cluster-wide settings, such as the number of replicas per shard and which
automatic operations are enabled. Changes take effect without a restart.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return listSettings(cmd, global) },
	}
	settings.AddCommand(
		&cobra.Command{
			Use: "list", Short: "Lists all settings", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return listSettings(cmd, global) },
		},
		&cobra.Command{
			Use: "set <name> <value>", Short: "Changes a setting", Args: cobra.ExactArgs(2),
			RunE: func(cmd *cobra.Command, args []string) error {
				value, err := settingValue(args[0], args[1])
				if err != nil {
					return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("%s: %w", args[0], err))
				}
				return changeSetting(cmd, global, setRequest(args[0], value))
			},
		},
		&cobra.Command{
			Use: "reset <name>", Short: "Resets a setting to its default", Args: cobra.ExactArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				return changeSetting(cmd, global, &kvdpb.ChangeSettingRequest{Name: args[0], Reset_: true})
			},
		},
	)
	cluster.AddCommand(settings, newVersionsCommand(global))
	return cluster
}

// settingValue rewrites a duration or a path in the form that the members accept for a setting.
func settingValue(name, text string) (string, error) {
	if text = strings.TrimSpace(text); name != "backup-target" || text == "" {
		return cli.InUnits(text, cli.UnitOf(name))
	}
	target, err := cli.ParseBackupTarget(text)
	return target.String(), err
}

// setRequest returns the request that gives a setting a value, as the list of settings shows it.
func setRequest(name, value string) *kvdpb.ChangeSettingRequest {
	if value == clusterstate.Auto && clusterstate.HasAutoDefault(name) {
		return &kvdpb.ChangeSettingRequest{Name: name, Reset_: true}
	}
	return &kvdpb.ChangeSettingRequest{Name: name, Value: value}
}

func listSettings(cmd *cobra.Command, global *command.GlobalFlags) error {
	return cli.WithClient(cmd, global, func(ctx context.Context, _ *clientv3.Client, admin kvdpb.ShardAdminClient) error {
		response, err := admin.Settings(ctx, &kvdpb.SettingsRequest{})
		if err != nil {
			return err
		}
		return showSettings(cmd.OutOrStdout(), global.OutputFormat, response.Settings)
	})
}

func changeSetting(cmd *cobra.Command, global *command.GlobalFlags, request *kvdpb.ChangeSettingRequest) error {
	return cli.WithClient(cmd, global, func(ctx context.Context, _ *clientv3.Client, admin kvdpb.ShardAdminClient) error {
		response, err := admin.ChangeSetting(ctx, request)
		if err != nil {
			return err
		}
		if request.Name == "replicas" && !request.Reset_ {
			if warning := replicasWarning(healthcmd.CopyProgress{Admin: admin}.Status(cmd.Context()), request.Value); warning != "" {
				fmt.Fprintln(cmd.ErrOrStderr(), warning)
			}
		}
		return showSettings(cmd.OutOrStdout(), global.OutputFormat, []*kvdpb.Setting{response.Setting})
	})
}

// replicasWarning returns a warning if the members lack the space for a replica count, or if the
// count tolerates fewer failures than it suggests. s may be nil.
func replicasWarning(s *kvdpb.StatusResponse, value string) string {
	limit := int(s.GetCapacity().GetReplicaLimit())
	switch count, err := strconv.Atoi(value); {
	case err != nil:
	case limit > 0 && count > limit:
		return fmt.Sprintf("Warning: %d replicas do not fit: the members have the space for %d. "+
			"Replicas stay missing until you add a member, free up space or lower the setting.", count, limit)
	case count < clusterstate.DefaultReplicas:
		return fmt.Sprintf("Warning: with %s, a shard is unavailable while any of its members is down. Use at least 3.", output.FormatCount(count, "replica"))
	case count%2 == 0:
		return fmt.Sprintf("Warning: %d replicas tolerate no more failures than %d. Use an odd number.", count, count-1)
	}
	return ""
}

// settingJSON is the JSON form of a cluster setting.
type settingJSON struct {
	Name        string `json:"name"`
	Value       string `json:"value"`
	Default     string `json:"default"`
	Set         bool   `json:"set"`
	Description string `json:"description"`
	// Auto is set if the table shows the value as auto.
	Auto bool `json:"auto,omitempty"`
}

func showSettings(w io.Writer, format string, settings []*kvdpb.Setting) error {
	switch format {
	case "json":
		all := make([]settingJSON, len(settings))
		for i, s := range settings {
			all[i] = settingJSON{s.Name, s.Value, s.Default, s.Set, s.Description, !s.Set && clusterstate.HasAutoDefault(s.Name)}
		}
		return json.NewEncoder(w).Encode(all)
	case "simple", "table":
	default:
		return cli.WithExitCode(cobrautl.ExitBadFeature, fmt.Errorf("unsupported output format: use simple or json"))
	}
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "NAME\tVALUE\tDEFAULT\tWHAT IT IS")
	for _, s := range settings {
		value, standard, description := s.Value, s.Default, s.Description
		if clusterstate.HasAutoDefault(s.Name) {
			standard = clusterstate.Auto
			if !s.Set {
				value = standard
			}
			if !s.Set && (s.Name == "replicas" || s.Name == "split-bytes") { // these depend on the cluster
				description += " (now " + s.Value + ")"
			}
		}
		fmt.Fprintf(columns, "%s\t%s\t%s\t%s\n", output.OneLine(s.Name), output.OneLine(value),
			output.OneLine(standard), output.OneLine(description))
	}
	return columns.Flush()
}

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
		return cli.WithExitCode(cobrautl.ExitBadFeature, fmt.Errorf("unsupported output format: use simple, table or json"))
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
