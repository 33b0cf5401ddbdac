package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// noQuorumSuffix is appended to the version of a snapshot that was saved without a quorum. etcdctl
// prints the version. The suffix is semantic version build metadata, so programs still parse it.
const noQuorumSuffix = "+one-member-without-majority"

// shardLacksQuorum reports whether a shard has lost its quorum. That can happen while the placement
// group still has one, if the shard has fewer replicas.
func (s *Saver) shardLacksQuorum() bool {
	member, ok := s.cfg.Replicas.(crossshard.Member)
	return ok && slices.ContainsFunc(s.cfg.Cluster.View().Map.Live(), func(d *kvdpb.Descriptor) bool { return !member.HasQuorum(d.Shard) })
}

// pinLocalReplicas takes a fixed view (pin) of each of this member's replicas, for a snapshot
// without quorum. These replicas may be the only copy of the data. The snapshot therefore keeps
// every applied write, unless that would leave a cross-shard transaction incomplete. As a result,
// some shards in the snapshot may be more up to date than others.
func (s *Saver) pinLocalReplicas(ctx context.Context) (*pinned, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	commits, resolved := &crossshard.Ledger{}, int64(0)
	if member, ok := s.cfg.Replicas.(crossshard.Member); ok {
		commits, resolved = member.Ledger(), member.ResolvedRevision(ctx)
	} else {
		s.cfg.Logger.Warn("the replicas do not report their cross-shard commits: the snapshot may contain only a part of a transaction")
	}
	view := s.cfg.Cluster.View()
	p := &pinned{revision: max(view.CompactRevision, 1), view: view, alone: true}
	var sources []*localSource
	var err error
	ledger, dropped := commits.Observe(func() { sources, err = s.pinReplicas(ctx, p) })
	if err == nil {
		err = s.completeTxns(p, sources, ledger, resolved, dropped)
	}
	if err != nil {
		p.close()
		return nil, err
	}
	s.cfg.Logger.Warn("quorum is lost: saving a snapshot of this member's own replicas, which may be missing the latest writes",
		zap.Int64("revision", p.revision), zap.Int("shards", len(sources)))
	return p, nil
}

// pinReplicas pins this member's replica of every shard and adds it to p. It returns the replicas
// as sources, in key order, and fails if this member lacks a replica of any shard.
func (s *Saver) pinReplicas(ctx context.Context, p *pinned) (sources []*localSource, _ error) {
	live := p.view.Map.Live()
	var missing []string
	for _, d := range live {
		r, ok := s.cfg.Replicas.Replica(d.Shard)
		if !ok {
			missing = append(missing, fmt.Sprint(d.Shard))
			continue
		}
		pin, err := r.Pin(ctx, 0, 0, 0)
		if err != nil {
			return nil, fmt.Errorf("pin shard %d: %w", d.Shard, err)
		}
		src := &localSource{pin: pin, request: pinRequest{shard: d.Shard}}
		sources, p.sources, p.requests = append(sources, src), append(p.sources, src), append(p.requests, src.request)
		p.revision = max(p.revision, pin.LastRevision(), pin.CompactRevision())
	}
	if len(missing) > 0 {
		return nil, status.Errorf(codes.FailedPrecondition,
			"kvd: snapshot: there is no majority, and this member has no data of %d of %d shards (%s): "+
				"save the snapshot from a member that has replicas of all shards",
			len(missing), len(live), strings.Join(missing, ", "))
	}
	return sources, p.check()
}

// completeTxns adjusts the replicas' readers so that the snapshot contains each cross-shard
// transaction entirely or not at all.
//
// A transaction that this member has only partly received is normally left out. That is impossible
// if the history before the transaction is compacted, so the snapshot is then marked as defective.
//
// The snapshot keeps the highest revision number even if writes are left out, so that a restored
// cluster does not reuse a revision.
func (s *Saver) completeTxns(p *pinned, sources []*localSource, ledger []crossshard.Commit, resolved, dropped int64) (err error) {
	shards := make([]*shardTxns, len(sources))
	for i, src := range sources {
		if shards[i], err = loadTxns(src.pin); err != nil {
			return fmt.Errorf("read the transactions of shard %d: %w", src.request.shard, err)
		}
	}
	txns := decideTxns(shards, ledger)
	for _, c := range txns.commits {
		p.revision = max(p.revision, c.Record.Revision)
	}
	upto, checked := min(p.revision, txns.completeUpTo(resolved, dropped)), txns.checkedUpTo(resolved, dropped)
	switch {
	case upto < p.compact:
		s.cfg.Logger.Warn("the snapshot contains only a part of a cross-shard transaction, because the history before it is compacted; "+
			"prefer another member's snapshot", zap.Int64("last-complete-revision", upto), zap.Int64("compact-revision", p.compact))
		p.defect, upto = crossshard.PartialTxn.Label(min(upto, checked)), p.revision
	case upto < p.revision && upto <= checked:
		s.cfg.Logger.Warn("this member has only a part of a cross-shard transaction: the snapshot omits it and all later writes",
			zap.Int64("last-saved-revision", upto), zap.Int64("revision", p.revision))
		p.defect = crossshard.OmittedWrites.Label(upto)
	case checked < upto:
		s.cfg.Logger.Warn("this member was still catching up: the snapshot may contain only a part of a cross-shard transaction; "+
			"prefer another member's snapshot", zap.Int64("last-complete-revision", checked), zap.Int64("last-saved-revision", upto))
		p.defect = crossshard.UncheckedTxns.Label(checked)
	}
	p.compact = max(p.compact, min(p.view.CompactRevision, upto))
	for i, src := range sources {
		src.request.revision, src.pending = upto, txns.pending(shards[i])
	}
	return nil
}
