package shard

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// leaseRecords reads and writes the shard's records of client leases, for the lessor of one period
// of ownership ([tenure]).
//
// # Commands in flight
//
// Each lease command has a sequence number, and is proposed again until an entry with that number
// has been applied. Only one effective command ever has a given number. So once all earlier numbers
// are applied, a proposal that is rejected as out of sequence proves that another copy of the
// command has applied. A command that a split has made invalid consumes no number, and is replaced
// by an empty command. While commands are being proposed again, new commands wait. They would be
// out of sequence too, so a busy shard would never catch up.
//
// # Leading commands
//
// A revocation proposes two things in one Raft round trip: the mark, a lease command that records
// that the lease is being revoked, and the deletion of the lease's keys. The deletion must never
// apply without the mark, or the lease would outlive its keys. Proposing them in order is not
// enough: Raft may drop the first proposal and accept the second, and writes have their own
// sequence numbers. So the mark "leads": these rules make it reach the log before any later write.
//
//  1. Until the mark is known to be applied, every proposal of the write pipeline is preceded by
//     copies of the pending lease commands up to the mark. Raft appends them all or none
//     (Raft.ProposeAfter).
//  2. None of these commands can be invalid. The owner serves all lease records when it proposes
//     the mark, and proposes no split until the mark is applied (awaitLeaders).
//  3. The next epoch does not take over writes in flight while a mark is pending (Replica.claimed).
//
// tests/model/lease.pml and the test scripts testdata/lease_revoke_* cover these rules.
type leaseRecords struct {
	t *tenure
	// leaders counts the pending lease commands that must reach the log before any later write.
	// Such a command marks a lease as being revoked, and must precede the deletion of the lease's
	// keys. The count changes only under mu.
	leaders atomic.Int32
	// reelections counts the Raft terms in which this replica became the leader again.
	reelections atomic.Uint64

	mu struct {
		sync.Mutex
		// seq is the sequence number of the next command.
		seq uint64
		// pending holds, in order, the commands whose sequence numbers the log is not yet known to
		// have consumed.
		pending []*leaseCommand
		// resending is set when a lease command has to be proposed again, and is cleared when no
		// command is pending any more.
		resending bool
	}
}

// leaseCommand is a raft command that changes lease records, from its proposal until its outcome is
// known.
type leaseCommand struct {
	seq     uint64
	encoded []byte
	leads   bool
	// copied means that this command may also reach the log as a duplicate, which the write
	// pipeline proposes just before its writes to guarantee their order. leaseRecords.mu guards it.
	copied bool
	// used means that an entry with this sequence number has been applied. It is set before done is
	// closed.
	used bool
	done chan struct{}
}

// maxLeadingBytes limits the total size of the pending lease commands that must reach the log
// before any later write (see [leaseRecords]). The limit is needed because these commands are
// proposed again with each batch of writes. The lessor limits their number.
const maxLeadingBytes = 16 << 10

// Scan implements lessor.Records.
func (s *leaseRecords) Scan(each func(record []byte) error) error {
	return shardstate.ScanLeases(s.t.store(), s.t.Served(), func(_, b []byte) error { return each(b) })
}

// Start proposes changes to lease records, and returns a function that waits until they are applied
// or can no longer apply, or until this replica's ownership ends, which leaves the outcome unknown.
// If lead is true, Start tries to guarantee that the changes apply before any later write of the
// shard. The result leads reports whether that guarantee holds.
func (s *leaseRecords) Start(changed map[int64]*kvdpb.LeaseRecord, lead bool) (wait func() error, leads bool) {
	s.awaitResent()
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &leaseCommand{seq: s.mu.seq, encoded: s.encode(s.mu.seq, changed), done: make(chan struct{})}
	var previous *leaseCommand
	if n := len(s.mu.pending); n > 0 {
		previous = s.mu.pending[n-1]
	}
	s.mu.seq++
	s.mu.pending = append(s.mu.pending, c)
	if c.leads = lead && s.canLeadLocked(); c.leads {
		s.leaders.Add(1)
		for _, p := range s.mu.pending {
			p.copied = true
		}
	}
	outcome := s.propose(c.encoded)
	return func() error {
		defer close(c.done)
		return s.settle(c, previous, outcome())
	}, c.leads
}

// awaitResent waits until all pending lease commands have finished, if any of them had to be
// proposed again. They finish at the latest when this replica's ownership ends.
func (s *leaseRecords) awaitResent() {
	s.mu.Lock()
	if !s.mu.resending {
		s.mu.Unlock()
		return
	}
	last := s.mu.pending[len(s.mu.pending)-1]
	s.mu.Unlock()
	<-last.done
}

func (s *leaseRecords) encode(seq uint64, changed map[int64]*kvdpb.LeaseRecord) []byte {
	c := &kvdpb.ShardLeases{Epoch: s.t.epoch, Seq: seq}
	for _, id := range slices.Sorted(maps.Keys(changed)) {
		if record := changed[id]; record != nil {
			c.Set = append(c.Set, record)
		} else {
			c.Drop = append(c.Drop, id)
		}
	}
	// Marshalling a message without strings or required fields does not fail.
	b, _ := proto.Marshal(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Leases{Leases: c}})
	return b
}

func (s *leaseRecords) canLeadLocked() bool {
	size := 0
	for _, p := range s.mu.pending {
		size += len(p.encoded)
	}
	return size <= maxLeadingBytes && s.t.Serveable([]keyspace.Span{keyspace.Leases()}) == nil
}

// propose makes one attempt to propose a lease command, and returns a function that waits for the
// outcome of that attempt. The wait times out only after a reelection, which may have lost the
// proposal. Otherwise the log is just slow, and a second copy would slow it down further.
func (s *leaseRecords) propose(encoded []byte) (outcome func() error) {
	reelections := s.reelections.Load()
	p, err := s.t.cfg.Raft.Propose(encoded)
	return func() error {
		if err != nil {
			return &notAppendedError{err}
		}
		for {
			ctx, cancel := context.WithTimeout(s.t.ctx, s.t.cfg.waits.propose)
			err := awaitProposal(ctx, p)
			cancel()
			if !errors.Is(err, context.DeadlineExceeded) || s.reelections.Load() != reelections {
				return err
			}
		}
	}
}

// settle proposes c again until an entry with its sequence number has been applied or the epoch has
// ended. err is the outcome of the first proposal. previous is the command that was pending before
// c, or nil.
func (s *leaseRecords) settle(c, previous *leaseCommand, err error) error {
	if previous != nil {
		<-previous.done
	}
	// If a split makes c invalid, an empty command is proposed in its place, and the variable
	// result becomes ErrSpanMoving.
	var result error
	encoded, unsure := c.encoded, false
	delays := timeutil.NewBackoff(driveRetryFirst, driveRetryMax)
	// inTurn means that all earlier lease commands had been applied when c was last proposed. A
	// rejection as out of sequence then proves that an earlier proposal of c has already applied.
	for inTurn := previous == nil; ; inTurn = true {
		var rejected *RejectedError
		isRejected, delay := errors.As(err, &rejected), delays.Next()
		switch {
		case err == nil, isRejected && rejected.Rejection == shardstate.OutOfSequence && inTurn:
			s.markUsed(c)
			return result
		case isRejected && rejected.Rejection == shardstate.OutOfSequence:
			delay = 0
		case isRejected && rejected.Rejection == shardstate.OutsideSpan:
			// A split applied before this command, and moved the lease records to another shard.
			// Propose an empty command instead, to use up the sequence number.
			result, encoded, delay = ErrSpanMoving, s.encode(c.seq, nil), 0
		case isRejected:
			return s.over(c, result, unsure, err)
		case !errors.As(err, new(*notAppendedError)):
			unsure = true
		}
		s.mu.Lock()
		s.mu.resending = true
		s.mu.Unlock()
		if previous != nil && !previous.used || s.t.Over() || !timeutil.Sleep(s.t.ctx, delay) {
			return s.over(c, result, unsure, err)
		}
		err = s.propose(encoded)()
	}
}

func (s *leaseRecords) markUsed(c *leaseCommand) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.used = true
	s.mu.pending = slices.DeleteFunc(s.mu.pending, func(p *leaseCommand) bool { return p == c })
	s.mu.resending = s.mu.resending && len(s.mu.pending) > 0
	if c.leads {
		s.leaders.Add(-1)
	}
}

// over returns the error to report for a lease command that was not confirmed before the ownership
// epoch ended. The error is ambiguous if the command may still apply. The command stays in the list
// of pending commands.
func (s *leaseRecords) over(c *leaseCommand, result error, unsure bool, cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case result != nil:
		return result
	case unsure || c.copied:
		return s.t.Ambiguous(cause)
	}
	return s.t.NotOwner()
}

// leading returns the pending lease commands that must reach the log before any later write (see
// [leaseRecords]). A command asks for that order with its field leads. Lease commands apply in
// sequence, so the result also includes all pending commands before such a command.
func (s *leaseRecords) leading() []*leaseCommand {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.mu.pending)
	for n > 0 && !s.mu.pending[n-1].leads {
		n--
	}
	return slices.Clone(s.mu.pending[:n])
}

// proposeBehind proposes cmd, a command of the write pipeline. Some pending lease commands, such as
// revocations, must reach the log before any later write (see [leaseRecords]). proposeBehind
// proposes those again, directly before cmd.
func (s *leaseRecords) proposeBehind(cmd []byte) (Proposal, error) {
	var first [][]byte
	if s.leaders.Load() > 0 {
		for _, c := range s.leading() {
			first = append(first, c.encoded)
		}
	}
	if len(first) == 0 {
		return s.t.cfg.Raft.Propose(cmd)
	}
	return s.t.cfg.Raft.ProposeAfter(first, cmd)
}

// awaitLeaders waits until the lease commands that must precede later writes, such as revocations,
// are applied. A split calls it so that it cannot make one of these commands invalid (see
// [leaseRecords]). The owner has stopped serving the split-off keys by then. So if the split moves
// lease records, no new command of that kind can start during the wait.
func (s *leaseRecords) awaitLeaders(ctx context.Context) error {
	for _, c := range s.leading() {
		select {
		case <-c.done:
		case <-ctx.Done():
			return ctx.Err()
		}
		if !c.used {
			return s.t.NotOwner()
		}
	}
	return nil
}
