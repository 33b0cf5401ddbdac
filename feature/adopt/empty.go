package adopt

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// awaitEmptyPeers keeps a member without data from bootstrapping a new cluster in the place of an
// etcd cluster, as it would if its volume is not mounted. An unreachable peer may have etcd's data,
// so the member waits until all initial members are empty too, or one of them already runs kvd.
func awaitEmptyPeers(ctx context.Context, cfg *config.Config, log *zap.Logger) error {
	if !wouldBootstrap(cfg) {
		return nil
	}
	initial, err := cfg.Bootstrap(ctx)
	if err != nil {
		return err
	}
	cluster, err := clusterstate.Bootstrap(initial.Members.String(), initial.Token, cfg.InitialSplitKeys)
	if err != nil || len(cluster.Members) == 1 {
		return err
	}
	p, err := newPeers(cfg, cluster.ID, plan.Member{ID: cluster.Member(cfg.Name).Id})
	if err != nil {
		return err
	}
	defer p.close()
	stopProbes, err := serveProbes(cfg)
	if err != nil {
		return err
	}
	defer stopProbes()
	noReport := func() *plan.Report { return nil } // tells the peers that this member is empty
	stopServing, err := servePeers(cfg, noReport, "", nil)
	if err != nil {
		return err
	}
	defer stopServing()
	var waiting waitLog
	for delay := timeutil.NewBackoff(pollFirst, pollMax); ctx.Err() == nil; delay.Wait(ctx) {
		blocking := p.mayHaveData(ctx, cluster.Members)
		if blocking == "" {
			return nil
		}
		if ctx.Err() == nil && waiting.due(blocking) {
			log.Warn("adopting etcd: the data directory is empty, and other members may have etcd's data; "+
				"check --data-dir and its volume, or remove --adopt-etcd to create a new cluster without waiting",
				zap.String("data-dir", cfg.DataDir), zap.String("waiting-for", blocking))
		}
	}
	return context.Cause(ctx)
}

// wouldBootstrap reports whether the member would create a new cluster. It returns false for an
// unreadable data directory, because opening the directory reports what is wrong.
func wouldBootstrap(cfg *config.Config) bool {
	identity, err := datadir.Look(cfg.DataDir)
	return err == nil && identity == nil && !cfg.JoinsByItself() && cfg.InitialClusterState == config.StateNew
}

// mayHaveData describes the members that keep a new cluster from starting, or returns "".
func (p *peers) mayHaveData(ctx context.Context, initial []*kvdpb.Member) string {
	var members []plan.Member
	for _, m := range initial {
		members = append(members, plan.Member{ID: m.Id, Name: m.Name, PeerURLs: m.PeerUrls})
	}
	round, failures := p.query(ctx, members)
	var withData, unreachable []string
	kvdRuns := false
	for _, m := range members {
		switch err := failures[m.ID]; {
		case round.Reports[m.ID] != nil, errors.Is(err, errOtherMember):
			withData = append(withData, m.Name+" (waits to convert etcd's data)")
		case errors.Is(err, errRunsEtcd):
			withData = append(withData, fmt.Sprintf("%s (%s)", m.Name, errRunsEtcd))
		case errors.Is(err, errConverted), errors.Is(err, errRejects):
			kvdRuns = true
		case err == nil, errors.Is(err, errEmpty): // this member, or another one without data
		default:
			unreachable = append(unreachable, fmt.Sprintf("%s (%s)", m.Name, oneLine(err)))
		}
	}
	if kvdRuns { // the cluster is already kvd, so an unreachable member does not matter
		return strings.Join(withData, ", ")
	}
	return strings.Join(append(withData, unreachable...), ", ")
}
