package txn

import (
	"bytes"
	"context"
	"slices"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
)

const (
	// A shard queries the outcome of a prepared transaction after it has waited for inquireAfter,
	// even if the coordinator's member is still connected. A shard that has recorded an outcome
	// sends it to the participating shards again after settleAfter. Without a failure, a
	// transaction finishes within milliseconds, so neither timeout is reached.
	inquireAfter = time.Second
	settleAfter  = 2 * time.Second
	// recoverInterval is the interval between checks for unfinished transactions. inquiryTimeout
	// limits a query for a transaction's outcome, and recoverParallel limits the number of
	// concurrent queries.
	recoverInterval = 250 * time.Millisecond
	inquiryTimeout  = 2 * time.Second
	recoverParallel = 16
	// minInquiryDelay is the first delay before a query whose outcome is still unknown is repeated.
	// The shard accepts no writes meanwhile.
	minInquiryDelay = 25 * time.Millisecond
)

// Recover starts a goroutine that finishes the cross-shard transactions that their coordinators
// have left unfinished. The goroutine exits when the shard has no prepared transactions and no
// transaction records.
func (x *Table) Recover() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.recovering || x.mu.closed || x.idleLocked() || !x.env.Serves() {
		return
	}
	x.mu.recovering = true
	// A new owner asks for the outcomes of its predecessor's parts right away.
	asking := len(x.overdueLocked(time.Now())) > 0
	x.env.Goroutines.Go(func() {
		delay := timeutil.NewBackoff(minInquiryDelay, recoverInterval)
		for {
			wait := recoverInterval
			if asking {
				wait = delay.Next()
			} else {
				delay.Reset()
			}
			if !timeutil.Sleep(x.env.Ctx, wait) || x.recovered() {
				return
			}
			asking = x.recoverOnce()
		}
	})
}

// overdueLocked returns the prepared transactions whose coordinator is lost or late.
func (x *Table) overdueLocked(now time.Time) (all []*kvdpb.Prepared) {
	for _, p := range x.mu.byID {
		if p.phase == partPrepared && !p.decided && (p.orphan || now.Sub(p.since) >= inquireAfter) {
			all = append(all, p.prepared)
		}
	}
	return all
}

// idleLocked reports whether the shard has no prepared transactions and no transaction records.
func (x *Table) idleLocked() bool {
	if len(x.mu.records) > 0 {
		return false
	}
	for _, p := range x.mu.byID {
		if p.phase == partPrepared {
			return false
		}
	}
	return true
}

// recovered reports whether recovery has no work left, and then marks its goroutine as stopped.
func (x *Table) recovered() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.idleLocked() {
		x.mu.recovering = false
		return true
	}
	return false
}

// recoverOnce queries the outcomes of transactions that have been prepared for too long, and
// resends old recorded outcomes to their participating shards. It reports whether it has queried
// any outcome.
func (x *Table) recoverOnce() (asked bool) {
	now := time.Now()
	var records []*kvdpb.TxnRecord
	x.mu.Lock()
	questions := x.overdueLocked(now)
	for _, s := range x.mu.records {
		if now.Sub(s.since) >= settleDelay(s.record) {
			records = append(records, s.record)
		}
	}
	x.mu.Unlock()
	ctx, cancel := context.WithTimeout(x.env.Ctx, inquiryTimeout)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(recoverParallel)
	for _, q := range questions {
		g.Go(func() error {
			x.inquire(ctx, q)
			return nil
		})
	}
	for _, r := range records {
		g.Go(func() error {
			unpacked := &kvdpb.TxnRecord{Txn: r.Txn, Anchor: r.Anchor, Revision: r.Revision, Participants: crossshard.ParticipantSpans(r)}
			if err := x.env.Resolver.Settle(ctx, unpacked); err != nil {
				x.env.Log.Debug("a transaction's participants cannot all be told its outcome yet", zap.Error(err))
				return nil
			}
			x.forget(string(r.GetTxn()), false)
			return nil
		})
	}
	// The tasks never return an error.
	_ = g.Wait()
	// Wake the pipeline, because queuing the removal of a transaction record (Forget) does not wake
	// it.
	x.env.Pipeline.Kick()
	return len(questions) > 0
}

// inquire queries the outcome of a prepared transaction, and logs it if it is known. It queries the
// shard that decides the transaction (the anchor), or all other participating shards for a parallel
// commit.
func (x *Table) inquire(ctx context.Context, q *kvdpb.Prepared) {
	var reply *kvdpb.PartReply
	var err error
	awaited := [][]byte{q.Anchor}
	if q.Staged != nil {
		reply, awaited, err = x.inquireGroup(ctx, q)
	} else {
		reply, err = x.env.Resolver.Inquire(ctx, &kvdpb.TxnRecord{Txn: q.Txn, Anchor: q.Anchor, Participants: q.Participants})
	}
	if err != nil || reply.GetOutcome() == kvdpb.PartReply_PENDING {
		x.env.Log.Debug("the outcome of a prepared transaction is not known yet", zap.Error(err))
		x.inquiryFailed(string(q.GetTxn()), awaited)
		return
	}
	x.env.Counters.Recovered.Add(1)
	x.decide(string(q.GetTxn()), reply.GetRevision())
}

const (
	// A shard counts as blocked if a prepared transaction has been undecided for blockedAfter, and
	// a query for its outcome then fails.
	blockedAfter = 2 * time.Second
	// maxAwaited limits the number of keys that [Table.AwaitedKeys] reports in the replica's
	// status.
	maxAwaited = 8
)

// canCommit returns false if a cross-shard transaction is known to be unable to finish in this
// shard now, because the shard lacks quorum or is blocked by another transaction. Such a
// transaction must not prepare in any shard, because an undecided Prepare stops all writes in its
// shard.
//
// The result affects only availability. A transaction that is rejected has written nothing, and its
// gateway retries it.
func (x *Table) canCommit() bool {
	return x.blocking.Load() == 0 && x.env.HasQuorum()
}

// inquiryFailed records that other shards did not report the outcome of the prepared transaction
// with the given ID. The argument keys has one key from each of those shards. Once the transaction
// has been undecided for blockedAfter, this shard counts as blocked.
func (x *Table) inquiryFailed(id string, keys [][]byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.mu.byID[id]
	if p != nil && !p.decided && min(time.Since(p.since), time.Since(x.began)) >= x.env.scaled(blockedAfter) {
		x.setAwaitedLocked(p, keys)
	}
}

func (x *Table) setAwaitedLocked(p *part, keys [][]byte) {
	switch {
	case p.awaited == nil && keys != nil:
		x.blocking.Add(1)
	case p.awaited != nil && keys == nil:
		x.blocking.Add(-1)
	}
	p.awaited = keys
}

// AwaitedKeys identifies the shards that block this shard's writes by not reporting the outcome of
// a cross-shard transaction. It returns one key from each of those shards. It returns nil if this
// shard is not blocked, or if this replica is not its owner.
func (x *Table) AwaitedKeys() (keys [][]byte) {
	if !x.env.Serves() || x.blocking.Load() == 0 {
		return nil
	}
	x.mu.Lock()
	for _, p := range x.mu.byID {
		keys = append(keys, p.awaited...)
	}
	x.mu.Unlock()
	slices.SortFunc(keys, bytes.Compare)
	keys = slices.CompactFunc(keys, bytes.Equal)
	return keys[:min(len(keys), maxAwaited)]
}
