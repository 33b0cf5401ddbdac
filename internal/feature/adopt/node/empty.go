package node

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/internal/feature/adopt"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
)

// awaitEmptyPeers keeps a member without data from bootstrapping a new cluster in the place of an
// etcd cluster, as it would if its volume is not mounted. An unreachable peer may have etcd's data,
// so the member waits until all initial members are empty too, or one of them already runs kvd.
func awaitEmptyPeers(ctx context.Context, cfg *config.Config, log *zap.Logger) error {
	stamp, err := datadir.Look(cfg.DataDir)
	if starts := stamp == nil && err == nil; !starts || cfg.JoinsByItself() || cfg.InitialClusterState != config.StateNew {
		return nil // the member does not bootstrap, or opening the directory reports what is wrong
	}
	initial, err := cfg.Bootstrap(ctx)
	if err != nil {
		return err
	}
	birth, err := clusterstate.Bootstrap(initial.Members.String(), initial.Token, cfg.InitialSplitKeys)
	if err != nil || len(birth.Members) == 1 {
		return err
	}
	p, err := newPeers(cfg, birth.ID, birth.Member(cfg.Name).Id)
	if err != nil {
		return err
	}
	defer p.close()
	stopProbes, err := serveProbes(cfg)
	if err != nil {
		return err
	}
	defer stopProbes()
	stopServing, err := servePeers(cfg, func() *adopt.Report { return nil }, "")
	if err != nil {
		return err
	}
	defer stopServing()
	var waiting waitLog
	for delay := backoff.New(pollFirst, pollMax); ctx.Err() == nil; delay.Wait(ctx) {
		blocking := p.mayHaveData(ctx, birth.Members)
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

// mayHaveData describes the members that keep a new cluster from starting, or returns "".
func (p *peers) mayHaveData(ctx context.Context, members []*kvdpb.Member) string {
	var ask []adopt.Member
	for _, m := range members {
		ask = append(ask, adopt.Member{ID: m.Id, Name: m.Name, PeerURLs: m.PeerUrls})
	}
	round, silent := p.ask(ctx, ask)
	var known, unknown []string
	runsKvd := false
	for _, m := range ask {
		switch err := silent[m.ID]; {
		case round.Reports[m.ID] != nil, errors.Is(err, errOtherMember):
			known = append(known, m.Name+" (waits to convert etcd's data)")
		case errors.Is(err, errRunsEtcd):
			known = append(known, fmt.Sprintf("%s (%s)", m.Name, errRunsEtcd))
		case errors.Is(err, errConverted), errors.Is(err, errRejects):
			runsKvd = true
		case err != nil && !errors.Is(err, errEmpty):
			unknown = append(unknown, fmt.Sprintf("%s (%s)", m.Name, oneLine(err)))
		}
	}
	if runsKvd {
		unknown = nil
	}
	return strings.Join(append(known, unknown...), ", ")
}
