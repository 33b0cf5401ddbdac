package multiraft

import (
	"fmt"

	"github.com/lni/dragonboat/v4"
)

// ProposeAfter is like Propose, but guarantees that cmd enters a log only if all commands in the
// argument first precede it there, in their given order. Separate calls of Propose do not guarantee
// that, because Raft may drop one proposal and accept the next. The commands in first may be
// appended even if cmd is not, and their outcomes are not reported.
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
	var last *dragonboat.RequestState
	var err error
	in.BetweenSteps(func() {
		for _, c := range cmds {
			last, err = submit(r, growProposals, func() (*dragonboat.RequestState, error) { return h.nh.Propose(r.session, c, proposeTimeout) })
			if err != nil {
				return
			}
			h.counters.proposed.Add(1)
		}
	})
	h.leave()
	if err != nil {
		h.counters.failed.Add(1)
		return Proposal{}, translate(err)
	}
	return r.newProposal(last), nil
}
