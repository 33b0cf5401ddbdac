package forcenew

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// This file is a survivor's side of the audit (audit.go).

// Trace examines the requested replicas. It changes nothing.
func (d *Disk) Trace(ctx context.Context, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error) {
	clusters, err := d.clusters()
	l, ok := clusters[req.Cluster]
	if err != nil || !ok {
		return nil, errors.Join(fmt.Errorf("this member has no data of tenant %d", req.Cluster), err)
	}
	resp, txns := &kvdpb.TraceResponse{}, traces{}
	for _, shard := range slices.Sorted(maps.Keys(req.Replicas)) {
		end, err := l.trace(ctx, shard, req.Replicas[shard], txns)
		if err = cmp.Or(ctx.Err(), err); err != nil {
			return nil, fmt.Errorf("shard %d: %w", shard, err)
		}
		resp.Shards, resp.Horizon = append(resp.Shards, end), max(resp.Horizon, end.GetHorizon())
		maps.DeleteFunc(txns, func(_ string, t *kvdpb.TxnTrace) bool { return t.Revision != 0 && t.Revision <= req.Revision })
	}
	resp.Txns = slices.Collect(maps.Values(txns))
	for _, r := range req.Verify {
		var problem string
		if err := l.withCopy(r, func(dir string) error { return l.Engine.VerifyCheckpoint(ctx, dir) }); errors.Is(err, mvcc.ErrCorrupt) {
			problem = err.Error()
		} else if err != nil {
			return nil, fmt.Errorf("verify shard %d: %w", r.Shard, err)
		}
		resp.Problems = append(resp.Problems, problem)
	}
	for _, r := range req.Rehearse {
		reverted, err := l.build(ctx, r, "")
		if err != nil {
			return nil, fmt.Errorf("shard %d: %w", r.Shard, err)
		}
		resp.Reverts = append(resp.Reverts, reverted)
	}
	return resp, nil
}

// trace adds the cross-shard transactions in a replica's store and log to txns. Like the survey, it
// describes only the store if the log cannot be read.
func (l local) trace(ctx context.Context, shard, replica uint64, txns traces) (end *kvdpb.ShardTrace, _ error) {
	var s *storedShard
	read := func() (err error) {
		if s, err = l.readStore(shard, replica); err != nil {
			return err
		}
		end = &kvdpb.ShardTrace{Shard: shard, Horizon: new(s.LastRevision)}
		for _, p := range s.Txns.Prepared {
			txns.notePart(p)
		}
		for _, r := range s.Txns.Records {
			txns.noteRecord(r)
			txns.add(&kvdpb.TxnTrace{Id: r.Txn, Applied: r.Revision != 0})
		}
		return nil
	}
	err := retried(func() error {
		if err := read(); err != nil {
			return err
		}
		return l.traceLog(ctx, shard, replica, s, end, txns)
	})
	if err != nil {
		if err := read(); err != nil {
			return nil, err
		}
	}
	end.Partners = s.ValidPartners()
	for _, p := range s.Txns.Prepared {
		end.Prepared = append(end.Prepared, p.Txn)
	}
	return end, nil
}

// traceLog reads a replica's log, and advances s to its end.
func (l local) traceLog(ctx context.Context, shard, replica uint64, s *storedShard, end *kvdpb.ShardTrace, txns traces) error {
	log, err := l.Logs.Log(l.group(shard), replica)
	if err != nil {
		return err
	}
	h := logHistory{splitAfter: map[uint64]int64{}, sealed: max(s.LastRevision, s.Absorbing.GetSeal().GetRevision())}
	err = l.Logs.Retained(l.group(shard), replica, func(cmd []byte) error {
		c, revision, err := txns.noteCommand(cmd)
		h.add(c, revision)
		return err
	})
	if err != nil {
		return err
	}
	end.Children, end.Whole = slices.Sorted(maps.Keys(h.splitAfter)), log.Whole && h.merged == 0
	var horizon int64
	// The first commits of a shard that was split off or restored are in another log.
	if !log.Whole || s.Desc.GetParent() != 0 || s.Desc.GetRestored() {
		err = l.Engine.Inspect(l.store(shard, replica), func(store *mvcc.Store) (err error) {
			horizon, err = lastWrite(ctx, store, min(s.LastRevision, cmp.Or(h.first, math.MaxInt64)-1))
			return err
		})
		if err != nil {
			return err
		}
	}
	end.Horizon = new(max(horizon, h.merged))
	return l.Logs.Commands(l.group(shard), replica, s.applied, func(cmd []byte) error {
		_, err := s.Foresee(cmd)
		return err
	})
}

// logHistory collects which of a shard's commits its log does not show.
type logHistory struct {
	// first is the revision from which on the log shows the shard's own commits. merged is the
	// highest revision that a merge has brought from another shard's log.
	first, merged int64
	// reached is a revision that was assigned before the current entry. splitAfter holds its value
	// at the split of each child.
	reached    int64
	splitAfter map[uint64]int64
	// absorbing is the right shard of the current merge, and sealed bounds that shard's revisions.
	absorbing uint64
	sealed    int64
}

// add takes the results of traces.noteCommand.
func (h *logHistory) add(c *kvdpb.ShardCommand, revision int64) {
	h.first = cmp.Or(h.first, revision)
	switch {
	case c == nil:
		h.reached = max(h.reached, revision)
	case c.GetSplit() != nil:
		h.splitAfter[c.GetSplit().Child.GetShard()] = h.reached
	case c.GetAbsorbBegin() != nil:
		h.absorbing = c.GetAbsorbBegin().Right
	case c.GetAbsorbChunk().GetSeal() != nil:
		h.sealed = c.GetAbsorbChunk().Seal.Revision
	case c.GetAbsorb() != nil && h.sealed > h.splitAfter[h.absorbing]: // otherwise an unused child has returned
		h.merged = max(h.merged, h.sealed)
	}
}

// lastWrite returns an upper bound for the revisions up to limit at which a store has a change. A
// commit that has changed nothing there leaves nothing to revert.
func lastWrite(ctx context.Context, store *mvcc.Store, limit int64) (last int64, err error) {
	sn := store.NewSnapshot()
	defer sn.Close()
	floor := max(sn.CompactRevision(), 1)
	for step := int64(1); limit > floor && last == 0 && err == nil; step *= 2 {
		from := max(limit-step, floor) + 1
		_, err = sn.Events(ctx, keyspace.All(), from, limit, 0, func(rev, _ int64, _ *mvccpb.KeyValue, _ bool) bool {
			last = rev
			return true
		})
		limit = from - 1
	}
	return cmp.Or(last, limit), err
}

// traces holds what some logs and stores show of each cross-shard transaction, by ID.
type traces map[string]*kvdpb.TxnTrace

func (all traces) add(x *kvdpb.TxnTrace) {
	t := all[string(x.Id)]
	if t == nil {
		all[string(x.Id)] = x
		return
	}
	t.FirstRevision, t.Revision = max(t.FirstRevision, x.FirstRevision), max(t.Revision, x.Revision)
	t.StagedRevision = max(t.StagedRevision, x.StagedRevision)
	t.Staged, t.Applied = t.Staged || x.Staged, t.Applied || x.Applied
	t.Discarded, t.AbortRecord = t.Discarded || x.Discarded, t.AbortRecord || x.AbortRecord
	if len(t.Participants) == 0 {
		t.Anchor, t.Participants = x.Anchor, x.Participants
	}
}

// noteCommand adds the transaction steps in a logged command. It returns the command, unless it is
// a batch of writes. If the command applies revisions, it also returns the one from which on its
// transactions are known.
func (all traces) noteCommand(cmd []byte) (c *kvdpb.ShardCommand, revision int64, _ error) {
	if command.IsBatch(cmd) {
		var batch command.Batch
		if err := batch.Decode(cmd); err != nil {
			return nil, 0, err
		}
		for _, t := range batch.Txns {
			revision = cmp.Or(revision, t.Revision)
			if len(t.Record) == 0 {
				continue
			}
			r := &kvdpb.TxnRecord{}
			if err := proto.Unmarshal(t.Record, r); err != nil {
				return nil, 0, err
			}
			r.Revision = t.Revision
			all.noteRecord(r)
		}
		return nil, revision, nil
	}
	c = &kvdpb.ShardCommand{}
	if err := proto.Unmarshal(cmd, c); err != nil {
		return nil, 0, err
	}
	steps := c.GetTransactions()
	for _, p := range steps.GetPrepares() {
		all.notePart(p)
	}
	for _, d := range steps.GetDecisions() {
		all.add(&kvdpb.TxnTrace{Id: d.Txn, Revision: d.Revision, Applied: d.Revision != 0, Discarded: d.Revision == 0})
		if d.Revision != 0 { // the log may begin after the part, which lists the participants
			revision = cmp.Or(revision, all[string(d.Txn)].FirstRevision, d.Revision+1)
		}
	}
	for _, r := range steps.GetAborts() {
		all.noteRecord(r)
	}
	return c, revision, nil
}

func (all traces) notePart(p *kvdpb.Prepared) { all.add(traceOf(p)) }

func traceOf(p *kvdpb.Prepared) *kvdpb.TxnTrace {
	return &kvdpb.TxnTrace{
		Id: p.Txn, Anchor: p.Anchor, Participants: participantKeys(p),
		Staged: p.Staged != nil, FirstRevision: p.Staged.GetFirstRevision(), StagedRevision: p.Staged.GetLastRevision(),
	}
}

func (all traces) noteRecord(r *kvdpb.TxnRecord) {
	all.add(&kvdpb.TxnTrace{Id: r.Txn, Anchor: r.Anchor, Participants: participantKeys(r), Revision: r.Revision, AbortRecord: r.Revision == 0})
}

func participantKeys(m crossshard.PartListMessage) (keys [][]byte) {
	for _, p := range crossshard.ParticipantSpans(m) {
		keys = append(keys, p.Start)
	}
	return keys
}

// committed returns the transactions that have committed, by ID.
func (all traces) committed(survivors crossshard.Survivors) map[string]crossshard.Commit {
	commits := map[string]crossshard.Commit{}
	for id, t := range all {
		c := crossshard.Commit{Record: &kvdpb.TxnRecord{Txn: t.Id, Anchor: t.Anchor, Revision: t.Revision}, First: cmp.Or(t.FirstRevision, t.Revision)}
		for _, key := range t.Participants {
			c.Record.Participants = append(c.Record.Participants, &kvdpb.KeySpan{Start: key})
		}
		// An abort record alone proves nothing, because a shard that has removed its commit record
		// also logs one for a late inquiry.
		switch {
		case t.Discarded, len(t.Participants) == 0:
		case t.Applied:
			commits[id] = c
		case t.Staged && survivors.Staged(c):
			c.Record.Revision = t.StagedRevision
			commits[id] = c
		case t.Revision != 0 && !t.AbortRecord && survivors.Of(t.Anchor).Revision >= t.Revision: // an anchor commit
			commits[id] = c
		}
	}
	return commits
}
