package restore

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// checkDestination rejects a destination with data before the backup is read.
func (j *job) checkDestination(ctx context.Context) error {
	return j.retry(ctx, func() error {
		auth, err := etcdserverpb.NewAuthClient(j.Conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
		if err != nil {
			return err
		}
		j.secured = auth.Enabled
		if j.before, err = j.standby.Status(ctx, &kvdpb.StandbyStatusRequest{}); err != nil {
			return err
		}
		if done := j.before.Restored; done != nil && j.before.Standby == nil {
			resp, err := etcdserverpb.NewKVClient(j.Conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte{0}, CountOnly: true})
			if err != nil || resp.Header.GetRevision() == done.Revision+done.Bump {
				return err // this may be a second try after a lost response
			}
		}
		_, err = j.admin.Begin(ctx, &kvdpb.RestoreBeginRequest{DryRun: true})
		return err
	})
}

// maxMessage returns the size of the largest request that the destination accepts.
func (j *job) maxMessage() int64 { return int64(j.before.Capabilities.GetMaxRequestBytes()) }

// checkSize rejects a destination that is known to be too small. The compressed size of the backup
// serves as the lower bound, because members use a weaker compression and smaller blocks.
func (j *job) checkSize(ctx context.Context, compressed int64, largest int) error {
	if int64(largest) > j.maxMessage() {
		return fmt.Errorf("the backup has a value or a list of users of %d bytes, but the members accept only %d: raise their --max-request-bytes",
			largest, j.maxMessage())
	}
	if j.SkipSpaceCheck || j.before.Standby != nil {
		return nil
	}
	space, err := j.space(ctx)
	if err != nil || !space.known || compressed <= space.free {
		return err
	}
	advice := "add members, disk space or quota, or lower the setting replicas"
	if space.quota {
		advice = "raise its quota"
	}
	return fmt.Errorf("the destination is too small: it has space for %s, and the compressed backup alone has %s: %s. "+
		"To try anyway, add --skip-space-check", size(space.free), size(compressed), advice)
}

// space is how much the destination can hold.
type space struct {
	free  int64
	known bool
	// quota is set if free is a quota. Otherwise it is the members' capacity.
	quota bool
}

func (j *job) space(ctx context.Context) (s space, err error) {
	var now *kvdpb.StatusResponse
	if err := j.retry(ctx, func() (err error) { now, err = j.status(ctx); return err }); err != nil {
		return s, err
	}
	s = space{free: now.Capacity.GetFreeBytes(), known: now.Capacity != nil}
	for _, m := range now.Members {
		if quota := m.Report.GetQuotaBytes(); now.Capacity == nil && !divided(now) && quota > 0 && (!s.known || quota < s.free) {
			s = space{free: quota, known: true, quota: true} // a tenant reports no capacity
		}
	}
	return s, nil
}
