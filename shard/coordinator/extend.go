package coordinator

import (
	"slices"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// extend adds the transactions that have arrived during the Acquire step, and reports whether it
// has acquired further shards for them. That step can take a whole commit if single-shard writes
// hold some of the latches, and these transactions would otherwise wait for two more. Extending is
// worthwhile only if it needs no round trip.
func (g *group) extend(mayAddShards bool) bool {
	c := g.c
	if slices.ContainsFunc(g.shards, func(p *participant) bool { return p.reply == nil || p.owner.member != c.cfg.Member }) {
		return false
	}
	reserved := len(g.shards)
	c.fill(g, func(shard uint64) bool { return mayAddShards && g.cluster.Owner(shard) == c.cfg.Member })
	var extended []*participant
	for _, p := range g.shards[:reserved] {
		if len(p.request) > len(p.reply.Txns) {
			extended = append(extended, p)
		}
	}
	// An owner reads the added keys during the call, which may wait for the disk.
	syncutil.ParallelEach(extended, func(help func()) { go help() }, g.extendShard)
	if len(g.shards) == reserved {
		return false
	}
	g.acquire()
	return true
}

// extendShard sends the added transactions to a reserved shard.
func (g *group) extendShard(p *participant) {
	step := &kvdpb.PartExtend{Txns: p.request[len(p.reply.Txns):]}
	m := &kvdpb.PartRequest{Txn: g.id, Epoch: p.reply.Epoch, Step: &kvdpb.PartRequest_Extend{Extend: step}}
	if reply, err := g.call(g.ctx, p.owner, m); err == nil {
		p.reply.Txns, p.reply.SequencerEpoch = append(p.reply.Txns, reply.Txns...), reply.SequencerEpoch
	}
	// After an error, the added transactions wait for the next group.
	for len(p.reply.Txns) < len(p.request) {
		p.reply.Txns = append(p.reply.Txns, &kvdpb.GroupTxnReply{Status: kvdpb.GroupTxnReply_FULL})
	}
}
