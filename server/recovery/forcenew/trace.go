package forcenew

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file spreads the audit of partial.go over several members. Each member traces its own
// replicas, and the planner merges the traces.

// maxListedPartial limits the partial transactions that a plan lists.
const maxListedPartial = 20

// Trace reports the cross-shard transactions in the requested replicas.
func (d *Disk) Trace(ctx context.Context, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error) {
	clusters, err := d.clusters()
	l, ok := clusters[req.Cluster]
	if err != nil || !ok {
		return nil, errors.Join(fmt.Errorf("this member has no data of tenant %d", req.Cluster), err)
	}
	var a txnAudit
	resp := &kvdpb.TraceResponse{}
	for shard, replica := range req.Replicas {
		err := retried(func() error {
			s, err := l.readStore(shard, replica)
			if err = cmp.Or(ctx.Err(), err); err != nil {
				return err
			}
			return l.audit(&a, shard, replica, nil, &s.State, s.applied)
		})
		if err != nil {
			return nil, fmt.Errorf("shard %d: %w", shard, err)
		}
		end := a.shards[len(a.shards)-1]
		resp.Shards = append(resp.Shards, &kvdpb.ShardTrace{Shard: shard, Prepared: listed(end.prepared), Recorded: listed(end.recorded)})
		maps.DeleteFunc(a.txns, func(_ string, t *txnTrace) bool { return t.Record.Revision != 0 && t.Record.Revision <= req.Revision })
	}
	for id, t := range a.txns {
		resp.Txns = append(resp.Txns, t.export(id))
	}
	resp.Horizon = a.horizon
	return resp, nil
}

func listed(set map[string]bool) (ids [][]byte) {
	for id, in := range set {
		if in {
			ids = append(ids, []byte(id))
		}
	}
	return ids
}

func setOf(ids [][]byte) map[string]bool {
	set := make(map[string]bool, len(ids))
	for _, id := range ids {
		set[string(id)] = true
	}
	return set
}

func (t *txnTrace) export(id string) *kvdpb.TxnTrace {
	x := &kvdpb.TxnTrace{
		Id: []byte(id), Anchor: t.Record.Anchor, FirstRevision: t.First, Revision: t.Record.Revision,
		Staged: t.staged, Applied: t.applied, Discarded: t.discarded, AbortRecord: t.abortRecord,
	}
	for _, p := range t.Record.Participants {
		x.Participants = append(x.Participants, p.Start)
	}
	return x
}

// merge adds what another member has seen of a transaction.
func (t *txnTrace) merge(x *kvdpb.TxnTrace) {
	t.First, t.Record.Revision = max(t.First, x.FirstRevision), max(t.Record.Revision, x.Revision)
	t.staged, t.applied = t.staged || x.Staged, t.applied || x.Applied
	t.discarded, t.abortRecord = t.discarded || x.Discarded, t.abortRecord || x.AbortRecord
	if len(t.Record.Participants) == 0 {
		t.Record.Anchor = x.Anchor
		for _, key := range x.Participants {
			t.Record.Participants = append(t.Record.Participants, &kvdpb.KeySpan{Start: key})
		}
	}
}

// Tracer calls Disk.Trace on a host.
type Tracer func(ctx context.Context, host uint64, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error)

// Audit adds the transactions that survive only in part to the plan. A failure is noted in the
// plan, because it must not prevent the recovery.
func (p *Plan) Audit(ctx context.Context, trace Tracer) {
	for _, c := range p.clusters {
		if err := c.audit(ctx, trace); err != nil {
			c.summary.AuditError = err.Error()
		}
	}
}

func (c *clusterPlan) audit(ctx context.Context, trace Tracer) error {
	// Only a transaction that is newer than some stale range can be partial.
	oldest := int64(math.MaxInt64)
	for _, p := range c.pieces {
		if p.Outcome == kvdpb.RecoveredRange_STALE {
			oldest = min(oldest, p.Revision)
		}
	}
	if oldest == math.MaxInt64 || len(c.pieces) == 1 {
		return nil
	}
	requests := map[uint64]*kvdpb.TraceRequest{}
	for _, p := range c.pieces {
		if p.Outcome == kvdpb.RecoveredRange_EMPTY {
			continue
		}
		r := p.group.best
		if requests[r.host] == nil {
			requests[r.host] = &kvdpb.TraceRequest{Cluster: c.number, Revision: oldest, Replicas: map[uint64]uint64{}}
		}
		requests[r.host].Replicas[r.Shard] = r.Replica
	}
	var a txnAudit
	ends := map[uint64]*kvdpb.ShardTrace{}
	for _, host := range slices.Sorted(maps.Keys(requests)) {
		resp, err := trace(ctx, host, requests[host])
		if err != nil {
			return err
		}
		a.horizon = max(a.horizon, resp.Horizon)
		for _, x := range resp.Txns {
			a.trace(x.Id).merge(x)
		}
		for _, end := range resp.Shards {
			ends[end.Shard] = end
		}
	}
	for _, p := range c.pieces {
		end := &shardEnd{start: p.Start, revision: math.MaxInt64} // no undo brings back the parts in an empty range
		if p.Outcome != kvdpb.RecoveredRange_EMPTY {
			t := ends[p.group.best.Shard]
			end.revision, end.recorded = p.revision, setOf(t.GetRecorded())
			if p.whole() {
				end.prepared = setOf(t.GetPrepared())
			}
		}
		a.shards = append(a.shards, end)
	}
	s := c.summary
	sum := a.each(func(t *kvdpb.PartialTransaction) { s.Partial = append(s.Partial, t) })
	slices.SortFunc(s.Partial, func(a, b *kvdpb.PartialTransaction) int { return cmp.Compare(a.FirstRevision, b.FirstRevision) })
	s.PartialCount, s.Partial, s.UndoRevision = uint64(sum.count), s.Partial[:min(sum.count, maxListedPartial)], sum.lastComplete
	if a.horizon > oldest {
		s.UncheckedRevision, s.UndoRevision = a.horizon, max(min(oldest, cmp.Or(s.UndoRevision, oldest)), 1)
	}
	return nil
}
