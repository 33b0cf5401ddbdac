package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// noQuorumSuffix is appended to the version of a snapshot that was saved without a quorum. etcdctl
// prints the version. The suffix is semantic version build metadata, so programs still parse it.
// Released versions of kvctl recognize it, so it cannot change.
const noQuorumSuffix = "+one-member-without-majority"

const (
	// survivorAttempts is how often a save without quorum starts over if a member or a replica
	// becomes unavailable before it is pinned.
	survivorAttempts = 3
	// maxListedShards limits the shards that a client is told about, and maxListedKey the bytes of
	// their bounds. The list must fit into the headers that proxies accept.
	maxListedShards, maxListedKey = 16, 96
)

// shardLacksQuorum reports whether a shard has lost its quorum. That can happen while the placement
// group still has one, if the shard has fewer replicas.
func (s *Saver) shardLacksQuorum() bool {
	return slices.ContainsFunc(s.cfg.Cluster.View().Map.Live(), func(d *kvdpb.Descriptor) bool { return !s.cfg.Replicas.HasQuorum(d.Shard) })
}

// pinSurvivors pins the best surviving replica of each shard, for a snapshot without quorum. These
// replicas may be the only copy of the data. The snapshot therefore keeps every logged write,
// unless that would leave a cross-shard transaction incomplete. As a result, some shards in the
// snapshot may be more up to date than others.
func (s *Saver) pinSurvivors(ctx context.Context) (*pinned, error) {
	p, err := s.pinSurvivorsWith(ctx, true)
	if err != nil || len(p.omit) == 0 {
		return p, err
	}
	// Only the rows show whether a later write has changed a key of a partial transaction, and a
	// pinned replica can be read only once.
	trial := &Scan{begun: &Begun{saver: s, pinned: p}}
	err = trial.Read(ctx, func(uint64, etcdfile.Revision, *etcdfile.KeyValue) error { return nil }, func(etcdfile.Lease) error { return nil })
	p.close()
	if err != nil && !errors.Is(err, errOverwritten) {
		return nil, err
	}
	next, err := s.pinSurvivorsWith(ctx, err == nil)
	if err == nil && len(next.omit) > 0 {
		next.reverted = p.omitted
		s.cfg.Logger.Warn("only a part of some cross-shard transactions has survived: the snapshot omits them", zap.Uint64("keys", p.omitted.Count))
	}
	return next, err
}

// omission leaves the partial transactions out of a snapshot without quorum.
type omission struct {
	// omit lists their revisions. omitted collects their keys while the rows are read, and reverted
	// holds the result of an earlier read.
	omit              []*kvdpb.RevisionSpan
	omitted, reverted *kvdpb.Revert
	lastOmitted       []byte
}

var errOverwritten = errors.New("a later write has changed a key of a partial transaction: save the snapshot again")

// omits reports whether a row is left out. lastTaken is the key of the last row that was not.
func (o *omission) omits(it *item, lastTaken []byte) (bool, error) {
	switch {
	case !crossshard.Contains(o.omit, it.rev.Main):
		return false, nil
	case bytes.Equal(it.key, lastTaken): // a key's newest version comes first
		return true, errOverwritten
	case !bytes.Equal(it.key, o.lastOmitted):
		o.lastOmitted = bytes.Clone(it.key)
		o.omitted.Count++
		crossshard.AddKeys(o.omitted, maxListedShards*maxListedKey, it.key)
	}
	return true, nil
}

// pinSurvivorsWith pins the replicas. If exact is not set, the snapshot ends before the first
// partial transaction, instead of leaving out only the partial transactions.
func (s *Saver) pinSurvivorsWith(ctx context.Context, exact bool) (*pinned, error) {
	delays := timeutil.NewBackoff(retryMax/4, retryMax)
	for attempt := 1; ; attempt++ {
		v := &salvage{Saver: s, pinned: &pinned{alone: true}, exact: exact}
		err := v.pin(ctx)
		if err == nil {
			return v.pinned, nil
		}
		v.close()
		if attempt == survivorAttempts {
			// Return a gRPC code that clients do not retry.
			return nil, status.Errorf(codes.FailedPrecondition, "kvd: snapshot: quorum is lost, and %v", err)
		}
		if !delays.Wait(ctx) {
			return nil, ctx.Err()
		}
	}
}

// salvage is one attempt to pin the best surviving replicas. Its steps are listed in the package
// documentation.
type salvage struct {
	*Saver
	*pinned
	exact bool
	// current is the sequencer's current revision, or 0 if there is no sequencer. confirmed holds
	// the responses of the owners that have all writes up to it.
	current   int64
	confirmed map[uint64]shard.Resolved
	// parts has one element for each shard, in key order.
	parts []salvagedShard
}

// salvagedShard is the replica from which a shard's keys are read.
type salvagedShard struct {
	shard *kvdpb.Descriptor
	from  survivingReplica
	// intact is set if the replica has all writes up to salvage.current.
	intact bool
	source survivorSource
	txns   *shardTxns
}

func (v *salvage) pin(ctx context.Context) error {
	v.confirm(ctx)
	before := v.listSurvivors(ctx, v.candidates(), &kvdpb.SurvivorsRequest{StateIndex: v.view.Index})
	if err := v.choose(before); err != nil {
		return err
	}
	if err := v.openAll(ctx); err != nil {
		return err
	}
	after := v.listSurvivors(ctx, slices.Collect(maps.Keys(before)), &kvdpb.SurvivorsRequest{StateIndex: math.MaxUint64, Transactions: true})
	if slices.ContainsFunc(v.parts, func(part salvagedShard) bool { return after[part.from.member] == nil }) {
		return errors.New("a member has stopped responding during the save")
	}
	v.completeTxns(after)
	gaps := make([]string, len(v.gaps))
	for i, g := range v.gaps {
		gaps[i] = fmt.Sprintf("shard %d after revision %d", g.Shard, g.Revision)
	}
	v.cfg.Logger.Warn("quorum is lost: saving a snapshot of the best surviving replicas, which may be missing the latest writes",
		zap.Int64("revision", v.revision), zap.Int("shards", len(v.parts)), zap.Int("members", len(before)), zap.Strings("may-lack-writes", gaps))
	return nil
}

// confirm gets the current revision, if there is a sequencer, and has the owners of the shards with
// a quorum confirm it.
func (v *salvage) confirm(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if !v.cfg.Alone() && v.cfg.Cluster.Barrier(ctx) == nil {
		if g, err := v.cfg.Cluster.Current(ctx); err == nil {
			v.current = g.First
		}
	}
	v.view = v.cfg.Cluster.View()
	if v.current > 0 {
		serving := slices.DeleteFunc(slices.Clone(v.view.Map.Live()), func(d *kvdpb.Descriptor) bool { return !v.cfg.Replicas.HasQuorum(d.Shard) })
		v.confirmed = v.queryOwners(ctx, v.current, serving)
	}
}

// choose selects a replica for each shard of the newest cluster state.
func (v *salvage) choose(all survivors) (err error) {
	live := v.view.Map.Live()
	v.auth = v.view.Auth
	if newer := all.newestState(); newer != nil {
		live = newer.Shards
		if v.auth, err = authstate.FromProto(newer.Auth); err != nil {
			return fmt.Errorf("another member's users and roles are invalid: %w", err)
		}
	}
	replicas := all.byShard(v.cfg.Member)
	var missing []string
	for _, d := range live {
		owner, confirmed := v.confirmed[d.Shard]
		if confirmed = confirmed && owner.Generation == d.Generation; !confirmed {
			owner.Applied = math.MaxUint64
		}
		r, ok := bestReplica(d, replicas, owner.Applied)
		if !ok {
			missing = append(missing, fmt.Sprint(d.Shard))
			continue
		}
		v.parts = append(v.parts, salvagedShard{shard: d, from: r, intact: confirmed && r.Shard == d.Shard && r.Applied >= owner.Applied})
	}
	if n := len(missing); n > 0 {
		if n > maxListedShards {
			missing = append(missing[:maxListedShards], "…")
		}
		return fmt.Errorf("%d of %d shards (%s) have no replica on the members that responded (%d of %d): "+
			"start a member that has these shards, or see docs/recovery.md if their disks are lost",
			n, len(live), strings.Join(missing, ", "), len(all), max(len(all), len(v.view.Everybody())))
	}
	return nil
}

// openAll pins the chosen replicas, and sets the snapshot's revision.
func (v *salvage) openAll(ctx context.Context) error {
	v.sources, v.requests = make([]source, len(v.parts)), make([]pinRequest, len(v.parts))
	open := errgroup.Group{}
	open.SetLimit(maxConcurrentPins)
	for i := range v.parts {
		part := &v.parts[i]
		v.requests[i] = pinRequest{
			shard: part.from.Shard, applied: part.from.Applied, survivor: &kvdpb.KeySpan{Start: part.shard.Start, End: part.shard.End},
			wholeLog: !part.intact,
		}
		open.Go(func() (err error) {
			if part.source, err = v.openAt(ctx, part.from.member, v.requests[i], nil); err != nil {
				return fmt.Errorf("member %x cannot read shard %d: %w", part.from.member, part.from.Shard, err)
			}
			v.sources[i], part.txns = part.source, part.source.transactions()
			return nil
		})
	}
	if err := open.Wait(); err != nil {
		return err
	}
	v.revision = v.current
	if v.current == 0 {
		v.revision = max(v.view.CompactRevision, 1)
		for _, part := range v.parts {
			v.revision = max(v.revision, part.txns.revision, part.source.compacted())
		}
	}
	return v.check()
}

// knownCommits returns the cross-shard commits that the members have listed after the replicas were
// pinned. Commits up to the revision dropped may be missing. It also raises each shard's revision
// to the highest one up to which the shard is known to be complete.
func (v *salvage) knownCommits(all survivors) (commits []crossshard.Commit, dropped int64) {
	for _, resp := range all {
		commits = append(commits, decodeCommits(resp.Commits)...)
	}
	replicas := all.byShard(v.cfg.Member)
	for _, part := range v.parts {
		commits = append(commits, part.txns.commits...)
		dropped = max(dropped, all[part.from.member].ForgottenRevision, part.txns.forgotten)
		complete := part.txns.revision
		for _, r := range replicas[part.shard.Shard] {
			switch {
			case part.intact:
			case r.Revision > part.txns.revision:
				// The replica has advanced since the pin, and its member does not list commits that
				// it has completed.
				dropped = max(dropped, r.Revision)
			case part.from.Shard == part.shard.Shard:
				complete = max(complete, all[r.member].ResolvedRevision)
			}
		}
		part.txns.revision = complete
		if part.intact {
			part.txns.revision = max(complete, v.current)
		}
	}
	return commits, min(dropped, v.revision)
}

// completeTxns adjusts the replicas' readers so that the snapshot contains each cross-shard
// transaction entirely or not at all, and records the gaps.
//
// A transaction that has only partly survived is normally left out. If that cannot be exact, all
// later writes are left out too. Both are impossible if the history before the transaction is
// compacted. The snapshot is marked as defective in these two cases.
//
// The snapshot keeps the highest revision number even if writes are left out, so that a restored
// cluster does not reuse a revision.
func (v *salvage) completeTxns(all survivors) {
	ledger, dropped := v.knownCommits(all)
	shards := make([]*shardTxns, len(v.parts))
	for i, part := range v.parts {
		shards[i] = part.txns
	}
	commits, found := auditTxns(shards, ledger, dropped)
	if v.current == 0 {
		for _, c := range commits {
			v.revision = max(v.revision, c.Record.Revision)
		}
	}
	upto, checked := v.revision, found.Checked
	if len(found.Partial) > 0 || lacksUnknownCommit(shards, commits, max(v.compact, v.view.CompactRevision), v.revision) {
		upto = min(upto, found.Whole())
	}
	whole := upto
	switch log := v.cfg.Logger; {
	case upto < v.compact:
		log.Warn("the snapshot contains only a part of a cross-shard transaction, because the history before it is compacted",
			zap.Int64("last-complete-revision", upto), zap.Int64("compact-revision", v.compact))
		v.defect, upto = crossshard.PartialTxn.Label(min(upto, checked)), v.revision
		whole = upto
	case upto < v.revision && v.exact && found.Unchecked == 0:
		v.omit, v.omitted, upto = found.Revisions(), &kvdpb.Revert{}, v.revision
	case upto < v.revision:
		log.Warn("only a part of a cross-shard transaction has survived: the snapshot omits it and all later writes",
			zap.Int64("last-saved-revision", upto), zap.Int64("revision", v.revision))
		v.defect = crossshard.OmittedWrites.Label(upto)
	case checked < upto:
		log.Warn("the members cannot check older transactions: the snapshot may contain only a part of a cross-shard transaction",
			zap.Int64("last-complete-revision", checked), zap.Int64("last-saved-revision", upto))
		v.defect = crossshard.UncheckedTxns.Label(checked)
	}
	v.compact = max(v.compact, min(v.view.CompactRevision, whole))
	for i, part := range v.parts {
		part.source.settle(upto, v.compact, part.txns.pending(commits))
		if !part.intact || upto < v.current {
			v.gaps = append(v.gaps, &kvdpb.SnapshotGap{
				Shard: part.shard.Shard, Keys: v.requests[i].survivor, Revision: min(max(part.txns.revision, 1), upto),
			})
		}
	}
}

// summarizeGaps returns a bounded list of the snapshot's gaps, or nil if it was saved with quorum.
func (p *pinned) summarizeGaps() *kvdpb.SnapshotGaps {
	if !p.alone {
		return nil
	}
	short := func(key []byte) []byte { return key[:min(len(key), maxListedKey)] }
	summary := &kvdpb.SnapshotGaps{Total: uint32(len(p.gaps)), Shards: uint32(len(p.sources)), Reverted: p.reverted}
	for _, g := range p.gaps[:min(len(p.gaps), maxListedShards)] {
		summary.Gaps = append(summary.Gaps, &kvdpb.SnapshotGap{
			Shard: g.Shard, Revision: g.Revision, Keys: &kvdpb.KeySpan{Start: short(g.Keys.Start), End: short(g.Keys.End)},
		})
	}
	return summary
}
