package server

import (
	"context"

	"github.com/kvd-io/kvd/feature/health/integrity"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// openMaintenance builds automatic compaction and the corruption checks.
func (c *Service) openMaintenance() error {
	period, revisions, err := c.Config.AutoCompaction()
	if err != nil {
		return err
	}
	c.compactor = NewCompactor(CompactorConfig{
		Period: period, Revisions: revisions, Owner: c.Placement.Serving,
		Current: func(ctx context.Context) (int64, error) {
			g, err := c.Placement.Current(ctx)
			return g.First, err
		},
		Compact: func(ctx context.Context, revision int64) error {
			err := c.Space.Change()
			if err == nil {
				_, err = c.Placement.Compact(ctx, revision)
			}
			return err
		},
		Logger: c.Log.Named("compactor"),
	})
	c.OnClose(c.compactor.Close)
	c.integrity = integrity.New(integrity.Config{
		Member: c.Identity.Member, Replicas: c.Manager,
		Descriptor: func(id uint64) *kvdpb.Descriptor { return c.Placement.Map().ByID(id) },
		Live:       func() []*kvdpb.Descriptor { return c.Placement.Map().Live() },
		Conn:       c.Conn,
		Compacted:  func() int64 { return c.Placement.View().CompactRevision },
		Alarms:     c.Placement, Placement: c.Placement, Period: c.Config.CorruptCheckPeriod(), Logger: c.Log.Named("integrity"),
	})
	c.integrity.Register(c.Mesh.Registrar())
	c.OnClose(c.integrity.Close)
	return nil
}
