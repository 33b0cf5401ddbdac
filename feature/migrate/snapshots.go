package migrate

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

// Snapshots wraps a snapshot saver so that it rejects requests while a standby is still copying.
// The standby's data then matches no revision of its source, so the snapshot would look intact but
// lack keys.
type Snapshots struct {
	Saver *backup.Saver
	View  func() *clusterstate.View
}

// Begin implements api.Snapshots.
func (s Snapshots) Begin(ctx context.Context) (*backup.Begun, error) {
	if b := s.View().Auth.Standby(); b != nil && b.Restoring {
		return nil, status.Error(codes.FailedPrecondition, "kvd: cannot save a snapshot while a backup is being restored into this cluster")
	} else if b != nil && b.Copying {
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: cannot save a snapshot: this cluster is a standby whose copy "+
			"of %q is incomplete. Save a snapshot of the source, or finish the copy first", b.Name)
	}
	return s.Saver.Begin(ctx)
}
