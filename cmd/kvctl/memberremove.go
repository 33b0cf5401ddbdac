package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/admincmd"
	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/healthcmd"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// extendMemberRemove makes etcdctl's command wait for the member's data to move, and show the
// progress.
func extendMemberRemove(cmd *cobra.Command, global *command.GlobalFlags) {
	force := cmd.Flags().Bool("force", false, "remove the member even if shards lose quorum, and with it their data")
	keep := cmd.Flags().Bool("cancel", false, "cancel the member's unfinished removal, and keep the member (requires cluster level 10)")
	cmd.Long = `Removes a member from the cluster. If a shard would lose quorum, the request is rejected and nothing
changes.

The command waits for the member to hand over its replicas and tenants, for up to 10 minutes by
default. On a terminal, it shows the progress of the copies. The removal continues
after a timeout: keep the member running while kvctl member list shows it. The member exits when
the handover is complete. If its data does not fit on the other members, it keeps serving its
replicas until you add a member, free up space or use --cancel.`
	cmd.MarkFlagsMutuallyExclusive("cancel", "force")
	acceptMemberName(cmd, global, func(short context.Context, client *clientv3.Client, id uint64) error {
		if *keep {
			return cancelRemoval(short, cmd, client, id)
		}
		remove := client.MemberRemove
		if *force {
			remove = forceRemove(client)
		}
		copies := healthcmd.CopyProgress{Admin: kvdpb.NewShardAdminClient(client.ActiveConnection())}
		if warning := shortfallWarning(copies.Status(cmd.Context()), id); warning != "" {
			fmt.Fprintln(cmd.ErrOrStderr(), warning)
		}
		defer copies.Follow(cmd.Context(), cmd.ErrOrStderr())()
		// Only the removal gets the long default, so that an unreachable cluster fails quickly.
		handoverTimeout := global.CommandTimeOut
		if !*force { // the quorum that a forced removal waits for may never return
			cli.SetDefaultTimeout(cmd, global, admincmd.MoveTimeout)
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
		defer cancel()
		tracker := activity.From(ctx)
		tracker.SetOutcome(unfinishedRemoval(nil, id))
		response, err := remove(ctx, id)
		if cli.IsTimeout(err) {
			s := copies.Status(cmd.Context())
			tracker.SetOutcome(copies.AppendTo(unfinishedRemoval(s, id), s))
		}
		if err != nil {
			return err
		}
		tracker.SetOutcome("The member is removed, and its handover continues: keep it running until it exits.")
		resume := output.PauseProgress()
		command.NewPrinter(global.OutputFormat, global.IsHex).MemberRemove(id, response)
		resume()
		ctx, cancel = context.WithTimeout(ctx, handoverTimeout)
		defer cancel()
		if note := awaitHandover(ctx, client.ActiveConnection(), id); note != "" {
			output.Note(cmd.ErrOrStderr(), copies.AppendTo(note, copies.Status(cmd.Context())))
		}
		return nil
	})
	tolerateMissing(cmd)
	cmd.MarkFlagsMutuallyExclusive("cancel", "if-exists")
}

func cancelRemoval(ctx context.Context, cmd *cobra.Command, client *clientv3.Client, id uint64) error {
	_, err := kvdpb.NewMemberAdminClient(client.ActiveConnection()).CancelRemoval(ctx, &kvdpb.CancelRemovalRequest{MemberId: id})
	if status.Code(err) == codes.Unimplemented {
		return errors.New("cannot cancel a removal: the endpoint is a tenant, or runs an older release. " +
			"Keep the member running until it exits; if its data does not fit elsewhere, add a member or free up space")
	} else if err != nil {
		return rpctypes.Error(err)
	}
	output.Note(cmd.ErrOrStderr(), fmt.Sprintf("member %x stays in the cluster", id))
	return nil
}

// shortfallWarning returns a warning if the other members have no space for a member's data. s may
// be nil.
func shortfallWarning(s *kvdpb.StatusResponse, member uint64) string {
	for _, m := range s.GetMembers() {
		if m.MemberId == member && m.ShortfallBytes > 0 {
			return fmt.Sprintf("Warning: about %s of this member's data fits on no other member. "+
				"The data cannot move until you add a member or free up space.", output.FormatSize(m.ShortfallBytes))
		}
	}
	return ""
}

// unfinishedRemoval returns the advice after a removal has timed out or was interrupted. s may be
// nil.
func unfinishedRemoval(s *kvdpb.StatusResponse, member uint64) string {
	const again = "to wait for the removal, repeat this command with a longer --command-timeout"
	if slices.ContainsFunc(s.GetMembers(), func(m *kvdpb.MemberStatus) bool { return m.MemberId == member && !m.Up }) ||
		slices.ContainsFunc(s.GetRemovals(), func(r *kvdpb.MemberRemoval) bool { return r.MemberId == member && r.Down }) {
		return fmt.Sprintf("Member %x is down, and its removal continues if the cluster has accepted it. "+
			"The removal needs quorum in the member's shards: kvctl status reports whether they have it, and what to do if not", member)
	}
	if slices.ContainsFunc(s.GetRemovals(), func(r *kvdpb.MemberRemoval) bool { return r.MemberId == member }) {
		return fmt.Sprintf("The removal of member %x continues: keep the member running while kvctl member list shows it; %s", member, again)
	}
	return fmt.Sprintf("The removal of member %x continues if the cluster has accepted it: keep the member running until it exits; %s", member, again)
}

// forceRemove returns a function that removes a member through ShardAdmin, because etcd's API has
// no force option.
func forceRemove(client *clientv3.Client) func(context.Context, uint64) (*clientv3.MemberRemoveResponse, error) {
	return func(ctx context.Context, id uint64) (*clientv3.MemberRemoveResponse, error) {
		response, err := kvdpb.NewShardAdminClient(client.ActiveConnection()).RemoveMember(ctx, &kvdpb.RemoveMemberRequest{MemberId: id, Force: true})
		if err != nil {
			return nil, rpctypes.Error(err)
		}
		return &clientv3.MemberRemoveResponse{Header: &etcdserverpb.ResponseHeader{ClusterId: response.ClusterId}}, nil
	}
}

// handoverInterval is how often kvctl checks whether a removed member has moved all its data to
// other members.
const handoverInterval = 250 * time.Millisecond

// awaitHandover waits until a removed member that is still running has moved all its replicas and
// tenants to other members, or until ctx is canceled. The wait is needed because the removal itself
// may return as soon as no Raft group needs the member for quorum. The result is a note for the
// operator, or empty if the member can be stopped.
func awaitHandover(ctx context.Context, conn grpc.ClientConnInterface, member uint64) (note string) {
	const advice = "keep it running until it exits, or the cluster has fewer copies of that data for a while"
	running := false
	for range timeutil.Every(ctx, handoverInterval) {
		replicas, tenants, err := heldBy(ctx, conn, member, running)
		// Only the first call treats the member as possibly down. If it is down, heldBy returns
		// zero and the loop ends. Otherwise the member is known to be running.
		running = true
		switch {
		case status.Code(err) == codes.Unimplemented, err == nil && replicas+tenants == 0:
			return ""
		case err == nil:
			note = fmt.Sprintf("member %x is still handing over %s and %s: %s",
				member, output.FormatCount(replicas, "shard replica"), output.FormatCount(tenants, "tenant"), advice)
		case note == "" || ctx.Err() == nil: // the endpoint may be the removed member
			return fmt.Sprintf("cannot check whether member %x is still handing over data: if it is running, %s", member, advice)
		}
	}
	return note
}

// heldBy counts the shard replicas and tenants on a member. It returns zero for a member that is
// down. A busy member can look down because it fails to report on its tenants. Set running if the
// member is known to be up, so that its tenants are counted even without a report.
func heldBy(ctx context.Context, conn grpc.ClientConnInterface, member uint64, running bool) (replicas, tenants int, err error) {
	shards, err := kvdpb.NewShardAdminClient(conn).List(ctx, &kvdpb.ShardListRequest{})
	if err != nil {
		return 0, 0, err
	}
	for _, shard := range shards.Shards {
		for _, r := range shard.Replicas {
			if r.MemberId == member && !r.Down {
				replicas++
			}
		}
	}
	list, err := kvdpb.NewTenantAdminClient(conn).List(ctx, &kvdpb.TenantListRequest{Deleted: true})
	if err != nil && status.Code(err) != codes.Unimplemented {
		return 0, 0, err
	}
	for _, t := range list.GetTenants() {
		for _, tenantMember := range t.Seats {
			if tenantMember.Host == member && (running || tenantMember.Report != nil) {
				tenants++
			}
		}
	}
	return replicas, tenants, nil
}
