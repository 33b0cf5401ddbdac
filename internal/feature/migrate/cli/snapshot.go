package cli

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/feature/migrate/client/standby"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// standbyCheckTimeout limits the check, before a snapshot is saved, of whether the cluster is a
// standby. Without it, a cluster that has lost quorum would delay the snapshot.
const standbyCheckTimeout = time.Second

// IncompleteCopyNote returns an explanation if the cluster is a standby that has not finished its
// initial copy, and otherwise "". A snapshot of such a standby matches an earlier revision of the
// source cluster, so it may lack the source's later writes.
func IncompleteCopyNote(ctx context.Context, conn grpc.ClientConnInterface) string {
	ctx, cancel := context.WithTimeout(ctx, standbyCheckTimeout)
	defer cancel()
	now, err := kvdpb.NewStandbyAdminClient(conn).Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil {
		return ""
	}
	if phase := standby.Phase(moveStatusOf(now, suggest.Host).Phase); phase != standby.Saving && phase != standby.Copying {
		return ""
	}
	return fmt.Sprintf("this cluster is a standby whose copy is incomplete: the snapshot may lack all writes of %s after revision %d",
		output.OneLine(now.Standby.Name), now.Reached)
}
