package shard

import (
	"errors"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// leaseRecords are the records of leases that the shard holds, for the lessor of one tenure.
type leaseRecords struct {
	t *tenure
	// seq is the sequence number of the next command.
	seq uint64
}

// Scan implements lessor.Records.
func (s *leaseRecords) Scan(each func(record []byte) error) error {
	return shardstate.ScanLeases(s.t.store(), s.t.Served(), func(_, b []byte) error { return each(b) })
}

// Change proposes changes of records. It returns when they are applied, can no longer apply, or the
// tenure has ended, in which case the outcome is unknown.
//
// The command is proposed again until it is applied. Its sequence number makes that safe: only this
// goroutine assigns them, so if the number is used, an earlier copy of the same command applied.
func (s *leaseRecords) Change(changed map[int64]*kvdpb.LeaseRecord) error {
	if len(changed) == 0 {
		return nil
	}
	c := &kvdpb.ShardLeases{Epoch: s.t.epoch, Seq: s.seq}
	for _, id := range slices.Sorted(maps.Keys(changed)) {
		if record := changed[id]; record != nil {
			c.Set = append(c.Set, record)
		} else {
			c.Drop = append(c.Drop, id)
		}
	}
	unsure := false
	for delay := driveRetryFirst; ; delay = min(2*delay, driveRetryMax) {
		err := s.t.proposer.propose(s.t.ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Leases{Leases: c}})
		var rejected *RejectedError
		var notAppended *notAppendedError
		switch {
		case err == nil:
			s.seq++
			return nil
		case errors.As(err, &rejected) && rejected.Rejection == shardstate.OutOfSequence && unsure:
			s.seq++
			return nil
		case errors.As(err, &rejected) && rejected.Rejection == shardstate.OutsideSpan:
			// A split applied first and moved the records to another shard.
			return ErrSpanMoving
		case errors.As(err, &rejected):
			return s.over(unsure, err)
		case !errors.As(err, &notAppended):
			unsure = true
		}
		if s.t.Over() || !pause.For(s.t.ctx, delay) {
			return s.over(unsure, err)
		}
	}
}

// over is the error for a change whose epoch has ended.
func (s *leaseRecords) over(unsure bool, cause error) error {
	if unsure {
		return s.t.Ambiguous(cause)
	}
	return s.t.NotOwner()
}
