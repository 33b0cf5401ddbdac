package forcenew

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
)

// otherWays is the advice if this member lacks data that other survivors may have.
const otherWays = "start all surviving members without --force-new-cluster and run kvctl recover, or restore a snapshot"

// ErrGrown means that Force has changed nothing, because the cluster has other members.
var ErrGrown = errors.New("the cluster has other members")

// Config holds the components that Force needs. Raft must not have been started on them.
type Config struct {
	Flags    *config.Config
	Identity *joining.Identity
	*Disk
	Logger *zap.Logger
	// Repeated means that the member's previous start had the flag too.
	Repeated bool
}

// Force commits a recovery whose only survivor is this member. The caller then installs it. After
// an error, nothing has changed.
func Force(ctx context.Context, cfg Config) error {
	p, err := cfg.plan(ctx)
	if err != nil {
		return err
	}
	local := func(ctx context.Context, _ uint64, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error) {
		return cfg.Trace(ctx, req)
	}
	choice := kvdpb.PartialChoice(kvdpb.PartialChoice_value["PARTIAL_"+strings.ToUpper(cfg.Flags.ForcePartial)])
	if err := p.Audit(ctx, local, choice); err != nil {
		return err
	}
	if err := admin.CheckConsent(p.Summary, &kvdpb.RecoverRequest{AllowEmpty: true, AllowCorrupt: true, Partial: choice}, "--force-partial"); err != nil {
		return err
	}
	o := &kvdpb.RecoveryOrder{Plan: p.Summary, Clusters: p.Order(cfg.Member, cfg.Member)}
	if o.Id, err = datadir.NewIncarnation(); err != nil {
		return err
	}
	if err := cfg.Build(ctx, o); err != nil {
		return err
	}
	if err := writeFile(cfg.path(Committed), o); err != nil {
		return errors.Join(err, remove(cfg.path(Committed)))
	}
	p.report(cfg.Logger)
	return nil
}

// plan plans the recovery, and checks that it is possible.
func (cfg Config) plan(ctx context.Context) (*Plan, error) {
	all, err := cfg.Survey(ctx)
	if err != nil {
		return nil, err
	}
	if len(all) == 0 || all[0].Number != groups.HostCluster || !all[0].State.Initialized {
		return nil, errors.New("this member has no data of the cluster: " + otherWays)
	}
	own := all[0]
	others := slices.DeleteFunc(peersOf(own.State), func(m *kvdpb.Member) bool { return m.Id == cfg.Member })
	switch {
	case cfg.Repeated && len(others) > 0:
		return nil, ErrGrown
	case !slices.ContainsFunc(peersOf(own.State), func(m *kvdpb.Member) bool { return m.Id == cfg.Member && !m.Unlisted }):
		return nil, joining.ErrRemoved
	case slices.ContainsFunc(append(own.Shards, own.Placement), hasUninstalledSnapshot):
		return nil, fmt.Errorf("%w: start this member briefly without the flag so that it installs the snapshot, "+
			"then force the new cluster again", multiraft.ErrUnrecovered)
	}
	if err := cfg.checkStopped(ctx, others); err != nil {
		return nil, err
	}
	in := inputs{surveys: []*kvdpb.SurveyResponse{{Member: cfg.Member, Clusters: all}}, isLost: func(*kvdpb.Member) bool { return true }, forced: true}
	switch bump := min(cfg.Flags.BumpRevision, math.MaxInt64/8); {
	case bump < 0:
		in.bump = backup.BumpFor
	case bump > 0:
		in.bump = func(int64) int64 { return bump }
	}
	p, err := in.plan()
	if err != nil {
		return nil, err
	}
	return p, cfg.checkComplete(p.clusters[0])
}

// checkStopped fails if another member responds, because two clusters would then continue the same
// history.
func (cfg Config) checkStopped(ctx context.Context, others []*kvdpb.Member) error {
	var urls []string
	for _, m := range others {
		urls = append(urls, m.PeerUrls...)
	}
	if len(urls) == 0 {
		return nil
	}
	running, err := joining.IsRunning(ctx, cfg.Flags, cfg.Identity.Cluster, urls)
	if running {
		return fmt.Errorf("another member of the cluster is running at one of %s: "+
			"stop it permanently first, or start this member without --force-new-cluster", strings.Join(urls, ", "))
	}
	return err
}

func hasUninstalledSnapshot(r *kvdpb.ReplicaSurvey) bool {
	return strings.Contains(r.Problem, multiraft.ErrUnrecovered.Error())
}

// checkComplete fails if this member lacks a key range. The exception is a host cluster that has a
// single shard and exists only to run tenants, which could not be recovered otherwise.
func (cfg Config) checkComplete(c *clusterPlan) error {
	var missing []string
	for _, d := range c.old.Shards {
		empty := func(p *piece) bool {
			return p.offer == nil && p.span().Overlaps(keyspace.Span{Start: d.Start, End: d.End})
		}
		if slices.ContainsFunc(c.pieces, empty) {
			missing = append(missing, fmt.Sprint(d.Shard))
		}
	}
	lost := fmt.Sprintf("this member has no data of %d of the %d shards (%s)", len(missing), len(c.old.Shards), strings.Join(missing, ", "))
	switch {
	case len(missing) == 0:
		return nil
	case len(c.old.Tenants) == 0 || len(c.old.Shards) != 1:
		return errors.New(lost + ": " + otherWays)
	case !neverWritten(c.old) && !cfg.Flags.Tenants.DiscardHostKeys:
		return errors.New(lost + ", and the host cluster may have had keys of its own: " +
			"use a member that has the shard, or add --force-discard-host-keys to recover the tenants without those keys")
	}
	return nil
}

// neverWritten reports whether the placement state shows that the cluster is still at its first
// revision.
func neverWritten(s *kvdpb.PlacementState) bool {
	later := func(b *kvdpb.RevisionTimes) bool { return b.Revision > clusterstate.FirstRevision || len(b.More) > 0 }
	return s.CompactRevision <= clusterstate.FirstRevision && !slices.ContainsFunc(s.Times, later) &&
		!s.Shards[0].Restored && s.Standby == nil && s.Origin == nil
}

// report logs what a forced recovery does.
func (p *Plan) report(log *zap.Logger) {
	for _, name := range p.skipped {
		log.Warn("--force-new-cluster: cannot recover a tenant, because this member lacks its data: restore a snapshot", zap.String("tenant", name))
	}
	for _, c := range p.clusters {
		if c.record == nil {
			c.report(log)
		} else {
			c.report(log.With(zap.String("tenant", c.record.Name)))
		}
	}
	if hosts := p.clusters[0]; len(hosts.lost) == 0 {
		log.Info("--force-new-cluster: this member is already the only member")
	} else {
		log.Warn("forced a new cluster of this member alone: writes that only the other members had are lost, "+
			"and those members must never be started again",
			zap.String("removed-members", Names(p.Summary.Lost, ",")), zap.Int("shards", len(hosts.pieces)), zap.Int64("revision", hosts.revision))
	}
}

func (c *clusterPlan) report(log *zap.Logger) {
	for _, p := range c.pieces {
		if p.offer == nil {
			log.Warn("--force-new-cluster: the host cluster's own shard is lost; continuing with an empty one to recover the tenants")
		} else if problem := p.group.best.Problem; problem != "" {
			log.Warn("--force-new-cluster: continuing from a corrupt replica", zap.Stringer("keys", p.span()), zap.String("problem", problem))
		}
	}
	s := c.summary
	if s.Choice == kvdpb.PartialChoice_PARTIAL_KEEP {
		log.Warn("--force-new-cluster: keeping data that may have partial transactions", zap.Int64("last-whole-revision", s.UndoRevision))
	}
	if s.Reverted.GetCount() > 0 {
		var keys []string
		for _, encoded := range s.Reverted.Keys {
			key, _ := keyspace.UserKey(encoded)
			keys = append(keys, string(key))
		}
		log.Warn("--force-new-cluster: reverted keys, because this member has only a part of some cross-shard transactions",
			zap.Uint64("count", s.Reverted.Count), zap.Strings("keys", keys), zap.Int64("last-whole-revision", s.UndoRevision))
	}
}
