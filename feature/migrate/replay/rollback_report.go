package replay

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// reportInterval is how often kvd is told the state of the replication.
	reportInterval = 5 * time.Second
	// reportTimeout limits one report, and the attempt to fence an etcd that is lost.
	reportTimeout = 3 * time.Second
)

// keepReporting reports the progress until ctx ends. A failure that is being retried is included if
// the etcd has not advanced since the previous report.
func (c *replicator) keepReporting(ctx context.Context) error {
	var before int64
	for range timeutil.Every(ctx, reportInterval) {
		reached := c.reached.Load()
		if reached != before {
			c.trouble.Store(new(""))
		}
		before = reached
		c.report(ctx, *c.trouble.Load(), false)
	}
	return context.Cause(ctx)
}

// report stores the state of the replication in kvd, for its status. It outlasts ctx, so that the
// report cannot overtake the final one.
func (c *replicator) report(ctx context.Context, problem string, lost bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportTimeout)
	defer cancel()
	line := func(text string) string {
		return fmt.Sprintf("%.500s", strings.Join(strings.FieldsFunc(strings.ToValidUTF8(text, "?"), unicode.IsControl), " "))
	}
	// Replication does not depend on reports, which a cluster below level 11 rejects.
	_, _ = kvdpb.NewStandbyAdminClient(c.From.ActiveConnection()).Tell(ctx, &kvdpb.StandbyTellRequest{Rollback: &kvdpb.RollbackReport{
		Etcd: line(migrateclient.SourceName(c.To)), Reached: c.reached.Load(), Problem: line(problem), Lost: lost,
	}})
}

// stop reports the failure that has ended the replication, if the etcd is this cluster's. It also
// fences a reserved etcd that can never catch up, so that it acknowledges no further writes.
func (c *replicator) stop(ctx context.Context, err error) error {
	_, hopeless := errors.AsType[*DivergedError](err)
	if compacted, ok := errors.AsType[*source.CompactedError](err); ok {
		hopeless, err = true, fmt.Errorf("revision %d, which the etcd needs, is no longer in kvd's history; "+
			"to be able to roll back, restore a new etcd from a snapshot of kvd", compacted.Needed)
	}
	lost := hopeless || errors.Is(err, errTooLarge)
	if ctx.Err() != nil || errors.Is(err, errReleased) || !c.reserved && !(lost && c.isSource) {
		return err
	}
	c.report(ctx, err.Error(), lost)
	if hopeless {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		// The etcd cannot take over while kvd is not fenced.
		if f, failed := c.checkFences(ctx); failed == nil && f.reserved && !f.kvd.Stands() && !f.etcd.Stands() {
			f.etcdOwner.Claim = alarmid.Forward.Claim(f.cluster, 0)
			_, failed = f.etcdOwner.Acquire(ctx, c.To)
			err = errors.Join(err, failed)
		}
	}
	return err
}
