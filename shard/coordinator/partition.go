package coordinator

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// partition divides a group that has not started, so that a remote owner that is slow or loses its
// quorum affects few shards. A group commits as a whole, and its shards cannot write meanwhile.
//
// Transactions with a remote owner share a group only if common shards connect them. A transaction
// with only local owners joins such a group if it adds no shard, and otherwise one for the
// remaining shards. If it needs both kinds of shards, it waits once, and then counts as remote. It
// does so at once if it competes with a remote transaction for a key.
func (g *group) partition() (groups []*group) {
	c := g.c
	remote := map[*participant]bool{}
	for _, p := range g.shards {
		if c.cfg.Cluster.Owner(p.id) != c.cfg.Member {
			remote[p] = true
		}
	}
	if len(remote) == 0 || len(g.txns) == 1 {
		return []*group{g}
	}
	connected, isRemote := components{}, func(p part) bool { return remote[p.shard] }
	for _, x := range g.txns {
		if x.deferred || slices.ContainsFunc(x.parts, isRemote) {
			connected.join(x.parts)
		}
	}
	if _, ok := connected.common(len(g.shards), func(i int) *participant { return g.shards[i] }); ok {
		return []*group{g}
	}
	connected.joinCompetitors(g.txns, isRemote)
	byRoot := map[*participant]*group{}
	var deferred []*txn
	for _, x := range g.txns {
		root, ok := connected.common(len(x.parts), func(i int) *participant { return x.parts[i].shard })
		if ok && byRoot[root] == nil {
			byRoot[root] = c.newGroup()
			groups = append(groups, byRoot[root])
		}
		if !ok || !byRoot[root].tryAdd(x) {
			x.deferred, deferred = true, append(deferred, x)
		}
	}
	c.requeue(deferred...)
	c.free(slices.DeleteFunc(g.shards, func(p *participant) bool {
		used := byRoot[connected.root(p)]
		return used != nil && used.byID[p.id] != nil
	})...)
	return groups
}

// components is a union-find structure that maps each joined shard to its parent.
type components map[*participant]*participant

// root identifies the component of p. It returns nil if p was never joined.
func (c components) root(p *participant) *participant {
	for p != nil && c[p] != p {
		p = c[p]
	}
	return p
}

func (c components) join(parts []part) {
	for _, p := range parts {
		if c[p.shard] == nil {
			c[p.shard] = p.shard
		}
		c[c.root(p.shard)] = c.root(parts[0].shard)
	}
}

// joinCompetitors joins the transactions that have a key in common with a remote transaction.
func (c components) joinCompetitors(txns []*txn, isRemote func(part) bool) {
	keys := map[string]bool{}
	for _, x := range txns {
		if !slices.ContainsFunc(x.parts, isRemote) {
			continue
		}
		for _, p := range x.parts {
			for _, k := range p.keys {
				keys[string(k.Start)] = true
			}
		}
	}
	competes := func(p part) bool {
		return slices.ContainsFunc(p.keys, func(k *kvdpb.KeyAccess) bool { return keys[string(k.Start)] })
	}
	for _, x := range txns {
		if slices.ContainsFunc(x.parts, competes) {
			c.join(x.parts)
		}
	}
}

// common returns the root of n shards, if all have the same.
func (c components) common(n int, shard func(int) *participant) (root *participant, ok bool) {
	root = c.root(shard(0))
	for i := 1; i < n; i++ {
		if c.root(shard(i)) != root {
			return nil, false
		}
	}
	return root, true
}
