package standby

import (
	"context"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// beginSession starts a replication session. It omits the fields of level 7 unless the standby has
// reached that level: an older release appends the request to its Raft log, and then exits at an
// unknown field.
func beginSession(ctx context.Context, admin kvdpb.StandbyAdminClient, req *kvdpb.StandbyFollow) (*kvdpb.StandbyStatus, error) {
	now, err := admin.Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil {
		return nil, err
	}
	if now.Incarnation == 0 {
		req = &kvdpb.StandbyFollow{Source: req.Source, Name: req.Name, Feeder: req.Feeder, Again: req.Again}
	}
	return admin.Follow(ctx, req)
}
