package node

import (
	"context"
	"fmt"
	"strings"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/target"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// checkTarget tests whether this member can write a backup to the target in req, and returns an
// error if it cannot.
func (a *Archiver) checkTarget(ctx context.Context, req *kvdpb.ArchiverReportRequest) error {
	t, err := target.Parse(req.CheckTarget)
	if err != nil {
		return err
	}
	s, err := a.cfg.Open(ctx, t)
	if err != nil {
		return err
	}
	if req.CheckUndecided {
		v := a.cfg.View()
		id := v.BackupID()
		if id == 0 {
			id = v.ClusterID
		}
		own, err := archive.LinesOf(ctx, s, id)
		if err != nil {
			return err
		}
		if followsEncrypted(ctx, s, own) {
			return errPlainText
		}
	}
	const content = "kvd checks with this file that it can write here.\n"
	name := fmt.Sprintf("kvd-check-%016x", a.cfg.Member)
	if err := s.Put(ctx, name, strings.NewReader(content), int64(len(content))); err != nil {
		return err
	}
	if err := s.Remove(ctx, name); err != nil {
		a.log.Info("cannot remove a test file from the backup target", zap.Error(err))
	}
	return nil
}
