package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/cli/parse"
	healthcli "github.com/kvd-io/kvd/internal/feature/health/cli"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func newShardRebuildCommand(global *command.GlobalFlags) *cobra.Command {
	var member string
	var noWait bool
	rebuild := &cobra.Command{
		Use:   "rebuild <shard-id>",
		Short: "Rebuilds a member's replica of a shard from the other replicas",
		Long: `Discards a replica that has diverged and rebuilds it on the same member from the other replicas.
Without --member, it rebuilds the replica that kvctl shard list shows as corrupt. Reads and watches
continue during the rebuild. The member's CORRUPT alarm clears after its last diverged replica is
rebuilt.

A majority of the other replicas must be intact and connected. The rebuild continues if you
interrupt this command or a member crashes. Use kvctl shard list to see its progress. kvctl shard
cancel can cancel it until the old replica starts to leave.
` + parse.MemberHelp,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := shardID(args[0])
			if err != nil {
				return err
			}
			cli.SetDefaultTimeout(cmd, global, MoveTimeout)
			return cli.WithClient(cmd, global, func(ctx context.Context, client *clientv3.Client, admin kvdpb.ShardAdminClient) error {
				request := &kvdpb.ShardRebuildRequest{Id: id, NoWait: noWait}
				if member != "" {
					if request.MemberId, err = parse.MemberID(ctx, client, member); err != nil {
						return err
					}
				}
				defer healthcli.CopyProgress{Admin: admin, Shard: id}.Follow(ctx, cmd.ErrOrStderr())()
				response, err := admin.Rebuild(ctx, request)
				if err != nil {
					return err
				}
				name := nameOfMember(ctx, client, response.MemberId)
				if noWait {
					_, err = fmt.Fprintf(cmd.OutOrStdout(), "Shard %d is being rebuilt on %s\n", id, name)
				} else {
					_, err = fmt.Fprintf(cmd.OutOrStdout(), "Shard %d is rebuilt on %s as replica %d\n", id, name, response.ReplicaId)
				}
				return err
			})
		},
	}
	rebuild.Flags().StringVar(&member, "member", "", "member whose replica to rebuild")
	rebuild.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the rebuild has started")
	return rebuild
}

// nameOfMember looks up a member's name, and falls back to its ID.
func nameOfMember(ctx context.Context, client *clientv3.Client, id uint64) string {
	list, err := client.MemberList(ctx)
	if err != nil {
		return output.MemberName("", id) // the operation has succeeded, so ignore the error
	}
	for _, m := range list.Members {
		if m.ID == id {
			return output.MemberName(m.Name, id)
		}
	}
	return output.MemberName("", id)
}
