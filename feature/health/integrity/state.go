package integrity

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// placementGroup is the ID of the raft group that every member replicates. It is not a shard, but
// comparisons use its ID in place of a shard ID.
const placementGroup = 1

// checkState compares this member's replica of the placement group with the others, and raises the
// alarm for the members whose replicas are wrong.
func (c *Checker) checkState() {
	c.confirmAndRaise(c.compareState, func(uint64, *comparison) bool { return true })
}

// compareState compares the replicas of the placement group at one raft index. It skips members
// that are unreachable, and returns nil if there is nothing to compare.
func (c *Checker) compareState(ctx context.Context) *comparison {
	members := c.cfg.Placement.Members()
	indexes := c.cfg.Placement.StateIndexes()
	responses := c.requestStates(ctx, members, indexes)
	if len(responses) == 0 {
		return nil
	}
	// If the members returned hashes for different Raft indexes, query them again at the lowest of
	// those indexes.
	common := slices.MinFunc(responses, func(a, b stateResponse) int { return int(a.Index) - int(b.Index) }).Index
	if slices.ContainsFunc(responses, func(a stateResponse) bool { return a.Index != common }) {
		responses = c.requestStates(ctx, members, []uint64{common})
	}
	index, own, err := c.cfg.Placement.StateHash([]uint64{common})
	if err != nil || index != common || len(responses) == 0 {
		c.log.Debug("the placement group could not be compared now", zap.Uint64("index", common), zap.Error(err))
		return nil
	}
	found := &comparison{shard: placementGroup, revision: int64(common), own: c.cfg.Member, replicas: len(members),
		hashes: hashes{c.cfg.Member: own}}
	for _, a := range responses {
		found.hashes[a.member] = a.Hash
	}
	c.compared.Add(1)
	return found
}

type stateResponse struct {
	member uint64
	*kvdpb.StateAnswer
}

// requestStates queries all other members concurrently.
func (c *Checker) requestStates(ctx context.Context, members []*kvdpb.Member, indexes []uint64) (responses []stateResponse) {
	others := slices.DeleteFunc(slices.Clone(members), func(m *kvdpb.Member) bool { return m.Id == c.cfg.Member })
	silent, _ := poll.All(ctx, others, func(member uint64) (*kvdpb.StateAnswer, error) {
		conn, err := c.cfg.Conn(member)
		if err != nil {
			return nil, err
		}
		return kvdpb.NewIntegrityClient(conn).State(ctx, &kvdpb.StateCall{Indexes: indexes, Scheme: placement.HashScheme})
	}, func(m *kvdpb.Member, response *kvdpb.StateAnswer) {
		responses = append(responses, stateResponse{m.Id, response})
	})
	for _, m := range silent {
		c.log.Debug("a member's replica of the placement group could not be compared",
			zap.String("member-id", hex(m.MemberId)), zap.String("error", m.Why))
	}
	return responses
}
