package main

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
				member, output.Count(replicas, "shard replica"), output.Count(tenants, "tenant"), advice)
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
		for _, seat := range t.Seats {
			if seat.Host == member && (running || seat.Report != nil) {
				tenants++
			}
		}
	}
	return replicas, tenants, nil
}
