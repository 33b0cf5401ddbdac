package multiraft

import (
	"context"
	"fmt"

	"github.com/lni/dragonboat/v4"

	"github.com/kvd-io/kvd/internal/invariants"
)

// ProposeAfter is like Propose, but cmd enters a log only together with the commands first, which
// precede it in their order. Separate calls of Propose do not guarantee that: Raft may drop one
// proposal and accept the next. The commands first may be appended even if cmd is not, and their
// outcomes are not reported.
func (h *Host) ProposeAfter(shard uint64, first [][]byte, cmd []byte) (Proposal, error) {
	r := h.replica(shard)
	if r == nil {
		return Proposal{}, ErrNotFound
	}
	in := r.inside.Load()
	if in == nil || !r.leading.Load() {
		return Proposal{}, ErrNotLeader
	}
	cmds := append(first[:len(first):len(first)], cmd)
	for _, c := range cmds {
		if len(c) == 0 || len(c) > MaxCommand {
			return Proposal{}, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(c))
		}
	}
	if err := h.enter(); err != nil {
		return Proposal{}, err
	}
	var queued []Proposal
	var err error
	in.BetweenSteps(func() {
		for _, c := range cmds {
			p := Proposal{r: r}
			p.rs, err = submit(r, growProposals, func() (*dragonboat.RequestState, error) { return h.nh.Propose(r.session, c, proposeTimeout) })
			if err != nil {
				return
			}
			if invariants.Enabled {
				p.released = new(bool)
			}
			h.counters.proposed.Add(1)
			queued = append(queued, p)
		}
	})
	h.leave()
	go func() {
		// Every proposal ends within proposeTimeout, and has to be counted.
		for _, p := range queued[:min(len(queued), len(first))] {
			p.Wait(context.Background())
		}
	}()
	if err != nil {
		h.counters.failed.Add(1)
		return Proposal{}, translate(err)
	}
	return queued[len(first)], nil
}
