package admincmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/healthcmd"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// MoveTimeout replaces the default of --command-timeout, because a move copies a whole shard.
const MoveTimeout = 10 * time.Minute

func newShardTransferCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "transfer <shard-id> <member>",
		Short: "Transfers the ownership of a shard to a member",
		Long: `Transfers the ownership of a shard to a member that has a voting replica of it, and waits until that
member serves the shard. Requests wait during the transfer but do not fail.

The member becomes the preferred owner: it keeps the shard while it is up and gets the shard back
after a restart. Specify "any" as the member to clear the preference.
` + cli.MemberHelp,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := shardID(args[0])
			if err != nil {
				return err
			}
			cli.SetDefaultTimeout(cmd, global, splitTimeout)
			return cli.WithClient(cmd, global, func(ctx context.Context, client *clientv3.Client, admin kvdpb.ShardAdminClient) error {
				to := uint64(0)
				if args[1] != "any" {
					if to, err = cli.FindMemberID(ctx, client, args[1]); err != nil {
						return err
					}
				}
				response, err := admin.Transfer(ctx, &kvdpb.ShardTransferRequest{Id: id, MemberId: to})
				if err != nil {
					return err
				}
				if to == 0 {
					return cli.Report(cmd, response, "Shard %d has no preferred owner", id)
				}
				return cli.Report(cmd, response, "Shard %d is owned by %s", id, args[1])
			})
		},
	}
}

func newShardMoveCommand(global *command.GlobalFlags) *cobra.Command {
	var noWait bool
	move := &cobra.Command{
		Use:   "move <shard-id> <from-member> <to-member>",
		Short: "Moves a replica of a shard from one member to another",
		Long: `Adds a replica on the target member, waits until it has caught up and become a voter, and then
removes the replica on the source member. If the source member owns the shard, the ownership is
transferred first.

On a terminal, the command shows the progress of the copy.

The move continues if you interrupt this command or a member crashes. Use kvctl status to see
its progress. kvctl shard cancel can cancel it until the new replica becomes a voter.
` + cli.MemberHelp,
		Args: cobra.ExactArgs(3),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := shardID(args[0])
			if err != nil {
				return err
			}
			cli.SetDefaultTimeout(cmd, global, MoveTimeout)
			return cli.WithClient(cmd, global, func(ctx context.Context, client *clientv3.Client, admin kvdpb.ShardAdminClient) error {
				from, err := cli.FindMemberID(ctx, client, args[1])
				if err != nil {
					return err
				}
				to, err := cli.FindMemberID(ctx, client, args[2])
				if err != nil {
					return err
				}
				copies := healthcmd.CopyProgress{Admin: admin, Shard: id}
				stop := copies.Follow(ctx, cmd.ErrOrStderr())
				response, err := admin.Move(ctx, &kvdpb.ShardMoveRequest{Id: id, FromMemberId: from, ToMemberId: to, NoWait: noWait})
				stop()
				if cli.IsTimeout(err) {
					tracker := activity.From(ctx)
					tracker.SetOutcome(copies.AppendTo(tracker.State().Outcome, copies.Status(cmd.Context())))
				}
				if err != nil {
					return err
				}
				done := "moved"
				if noWait {
					done = "is moving"
				}
				return cli.Report(cmd, response, "Shard %d %s from %s to %s as replica %d", id, done, args[1], args[2], response.ReplicaId)
			})
		},
	}
	move.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the move has started")
	return move
}

func newShardMergeCommand(global *command.GlobalFlags) *cobra.Command {
	var noWait bool
	merge := &cobra.Command{
		Use:   "merge <shard-id> [<right-shard-id>]",
		Short: "Merges a shard with its right neighbor",
		Long: `Merges a shard's right neighbor into the shard, including history and leases. The shard keeps its
ID, and the neighbor's ID is never reused. Requests for the neighbor's keys wait briefly but do not
fail.

The neighbor must not be larger than 1 GiB, including history. If the two shards have replicas on
different members, the neighbor's replicas are moved first. If you specify <right-shard-id>, the
merge runs only if that shard is the right neighbor.

The merge continues if you interrupt this command or a member crashes. Only if the leader changes
after you have interrupted the command, and replicas are still moving, must you run it again. Use
kvctl shard list to see its progress. kvctl shard cancel can cancel it until the neighbor has handed
over its keys.`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ids := []uint64{0, 0}
			for i, text := range args {
				id, err := shardID(text)
				if err != nil {
					return err
				}
				ids[i] = id
			}
			cli.SetDefaultTimeout(cmd, global, splitTimeout)
			return withAdmin(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, show display) error {
				response, err := admin.Merge(ctx, &kvdpb.ShardMergeRequest{Id: ids[0], RightId: ids[1], NoWait: noWait})
				if err != nil {
					return err
				}
				return show(cmd.OutOrStdout(), []*kvdpb.ShardInfo{response.Shard})
			})
		},
	}
	merge.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the merge has started")
	return merge
}

func newShardCancelCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "cancel <shard-id>",
		Short: "Cancels a shard's split, move, transfer, merge or rebuild",
		Long: `Cancels the operation in progress on a shard. Each operation can be canceled only up to a certain
point, after which it always runs to completion:

  move or new replica   until the new replica becomes a voter
  transfer              until the new owner serves the shard
  merge                 until the right shard has handed over its keys
  rebuild               until the old replica starts to leave
  split                 while it waits for requests on its keys or for an earlier split`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := shardID(args[0])
			if err != nil {
				return err
			}
			cli.SetDefaultTimeout(cmd, global, splitTimeout)
			return cli.WithClient(cmd, global, func(ctx context.Context, _ *clientv3.Client, admin kvdpb.ShardAdminClient) error {
				response, err := admin.Cancel(ctx, &kvdpb.ShardCancelRequest{Id: id})
				if err != nil {
					return err
				}
				return cli.Report(cmd, response, "Cancelled: %s", output.OneLine(response.Cancelled))
			})
		},
	}
}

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
` + cli.MemberHelp,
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
					if request.MemberId, err = cli.FindMemberID(ctx, client, member); err != nil {
						return err
					}
				}
				defer healthcmd.CopyProgress{Admin: admin, Shard: id}.Follow(ctx, cmd.ErrOrStderr())()
				response, err := admin.Rebuild(ctx, request)
				if err != nil {
					return err
				}
				name := nameOfMember(ctx, client, response.MemberId)
				if noWait {
					return cli.Report(cmd, response, "Shard %d is being rebuilt on %s", id, name)
				}
				return cli.Report(cmd, response, "Shard %d is rebuilt on %s as replica %d", id, name, response.ReplicaId)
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
