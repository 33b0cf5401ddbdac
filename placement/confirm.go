package placement

import (
	"context"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/version"
)

// This file confirms the sequencer's requests with a quorum. Package sequencer has the rules.

func (l *local) position() sequencer.Position {
	term, change, _ := l.cfg.Raft.Position()
	return sequencer.Position{Term: term, Change: change}
}

// leadsIn reports whether this replica has won the election of the given term.
func (l *local) leadsIn(term uint64) bool {
	leader, elected := l.cfg.Raft.Leader()
	return leader == l.cfg.Replica && elected == term
}

// Vote returns the vote for a request that this member is about to send, or zero if it has none.
func (l *local) Vote() (term uint64) {
	if l.View().Level() < version.Level11 {
		return 0
	}
	return l.position().Term
}

// Voted implements [ownership.Sequencer].
func (n *Node) Voted(member, term uint64) (epoch uint64) {
	return n.sequencing.votes.Voted(member, term)
}

// CollectVotes is [sequencer.Votes.Collect].
func (n *Node) CollectVotes(done func(epoch uint64)) { n.sequencing.votes.Collect(done) }

// AwaitVotes implements [ownership.Sequencer].
func (n *Node) AwaitVotes(ctx context.Context) (epoch uint64) { return n.sequencing.votes.Await(ctx) }

// handleVote responds to a request for this member's vote, or counts another member's vote.
func (s *sequencing) handleVote(from uint64, frame []byte) error {
	vote, err := sequencer.DecodeVote(frame)
	switch {
	case err != nil:
	case frame[0] == sequencer.FrameVote:
		s.votes.Count(from, vote)
	default:
		vote.Term = s.position().Term
		_ = s.cfg.Send(from, sequencer.AppendVote(nil, sequencer.FrameVote, vote)) // the round has a timeout
	}
	return err
}

// runConfirmations starts the quorum rounds for the sequencer's queued requests. Rounds of votes
// overlap. Without a proof, one ReadIndex runs at a time.
func (s *sequencing) runConfirmations() {
	defer s.votes.Prove(nil)
	p := newRetryTimer(sequencer.Soon, sequencer.Later)
	defer p.stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.confirm:
		}
		r, ok := s.seq.ConfirmBegin()
		if !ok {
			continue
		}
		if s.votes.Epoch() == r.Epoch {
			s.votes.Collect(func(epoch uint64) { s.seq.ConfirmEnd(r, epoch == r.Epoch) })
			continue
		}
		err := s.readIndex()
		s.seq.ConfirmEnd(r, err == nil)
		if err == nil {
			s.stats.Confirmations.Add(1)
			p.reset()
			continue
		}
		s.stats.ConfirmationFailures.Add(1)
		select {
		case <-s.ctx.Done():
		case <-p.after():
		}
	}
}

// readIndex runs a ReadIndex. If possible, it also gets the proof with which votes replace the next
// ones.
func (s *sequencing) readIndex() error {
	// Allow two election timeouts. On a slow disk, a ReadIndex waits for up to two fsyncs, and each
	// fsync may take almost an election timeout without causing an election.
	ctx, cancel := context.WithTimeout(s.ctx, 2*s.cfg.Election)
	defer cancel()
	term, change, committed := s.cfg.Raft.Position()
	if s.View().Level() < version.Level11 || !committed || !s.leadsIn(term) {
		return s.cfg.Raft.ReadIndex(ctx)
	}
	group, err := s.cfg.Raft.Group(ctx) // includes a ReadIndex
	own := s.View().Ownership
	if _, votes := group.Voters[s.cfg.Replica]; err != nil || !votes || !s.owns(own) {
		return err
	}
	// If the position has changed meanwhile, the proof is void from the start.
	proof := &sequencer.Proof{Position: sequencer.Position{Term: term, Change: change}, Epoch: own.Epoch}
	for _, replica := range slices.Sorted(maps.Keys(group.Voters)) {
		if replica != s.cfg.Replica {
			proof.Others = append(proof.Others, group.Voters[replica])
		}
	}
	s.votes.Prove(proof)
	return nil
}
