package operator

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/traffic"
)

// step is an action of the operator, or a fault that the operator must handle.
type step struct {
	name string
	do   func(*game, *rand.Rand) error
}

// steps lists the possible steps of a round. The list is shuffled and run to its end before it is
// reused, so a step that is listed twice runs twice as often.
var steps = []step{
	{"restart", (*game).restart}, {"restart", (*game).restart},
	{"roll", (*game).roll},
	{"add", (*game).add}, {"add", (*game).add},
	{"remove", (*game).remove}, {"remove", (*game).remove},
	{"split", (*game).split}, {"split", (*game).split},
	{"merge", (*game).merge},
	{"move", (*game).move},
	{"transfer", (*game).transfer},
	{"set", (*game).set},
	{"renew", (*game).renew},
	{"restore", (*game).restore},
	{"tenant-create", (*game).createTenant},
	{"tenant-delete", (*game).deleteTenant},
	{"tenant-undelete", (*game).undeleteTenant},
	{"tenant-rename", (*game).renameTenant},
	{"tenant-restore", (*game).restoreTenant},
	{"kill", (*game).kill}, {"kill", (*game).kill},
	{"lose", (*game).lose},
	{"freeze", (*game).freeze},
	{"crawl", (*game).crawl},
}

// act runs steps until the round's time is up.
func (g *game) act() error {
	var deck []step
	only := strings.Split(*stepsFlag, ",")
	for began := time.Now(); time.Since(began) < *roundFlag; {
		if len(deck) == 0 {
			deck = slices.Clone(steps)
			if *stepsFlag != "" {
				deck = slices.DeleteFunc(deck, func(s step) bool { return !slices.Contains(only, s.name) })
			}
			if len(deck) == 0 {
				return fmt.Errorf("none of %q is a step", only)
			}
			g.rng.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		next := deck[0]
		deck = deck[1:]
		g.note("--- %s", next.name)
		// A step's choices depend only on the seed, not on what happened in earlier steps.
		if err := next.do(g, rand.New(rand.NewPCG(g.rng.Uint64(), 0))); err != nil {
			return fmt.Errorf("%s: %w", next.name, err)
		}
	}
	return nil
}

// one returns a random member of the cluster.
func (g *game) one(rng *rand.Rand) *cluster.Member {
	all := g.taken()
	return all[rng.IntN(len(all))]
}

// restart stops a random member and starts it with the build under test, either immediately or
// after it has missed some writes.
func (g *game) restart(rng *rand.Rand) error {
	return g.restartOne(g.one(rng), rng.IntN(len(guards)), rng.IntN(2) == 0)
}

// roll does a rolling restart.
func (g *game) roll(rng *rand.Rand) error {
	members, guard, away := g.taken(), rng.IntN(len(guards)), rng.IntN(3) == 0
	rng.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	for _, m := range members {
		if err := g.restartOne(m, guard, away); err != nil {
			return err
		}
	}
	return nil
}

func (g *game) restartOne(m *cluster.Member, guard int, away bool) error {
	if err := g.mayStop(m, guard); err != nil {
		return err
	}
	if err := g.stop(m); err != nil {
		return err
	}
	if away {
		if err := g.miss(m); err != nil {
			return err
		}
	}
	g.note("%s starts", m.Name)
	return g.start(m)
}

// upgrade does a rolling upgrade to the build under test, which members that join later also run.
func (g *game) upgrade() error {
	g.note("--- upgrade")
	for _, m := range g.cluster.Members {
		m.SetBinary(g.kvd) // from its next start on
	}
	for _, m := range g.taken() {
		if err := g.restartOne(m, len(guards)-1, false); err != nil {
			return err
		}
	}
	return g.waitHealthy()
}

// miss writes more bulk data while m is down, so that m has to catch up when it returns.
func (g *game) miss(m *cluster.Member) error {
	g.note("%s misses %d MB", m.Name, max(*cargoFlag/4, 1))
	for _, t := range g.serving() {
		if err := g.loadTenant(t); err != nil {
			return err
		}
	}
	return g.cargo.Load(g.ctx, max(*cargoFlag/4, 1))
}

// add adds a member, with kvctl or with --join.
func (g *game) add(rng *rand.Rand) error {
	i := slices.IndexFunc(g.cluster.Members, func(m *cluster.Member) bool { return !g.records[m].taken })
	if i < 0 {
		g.note("there are %d members", most)
		return nil
	}
	return g.admit(g.cluster.Members[i], rng.IntN(2) == 0)
}

// admit empties m's data directory and adds m to the cluster: with --join if bySelf is set, and
// otherwise with kvctl member add.
func (g *game) admit(m *cluster.Member, bySelf bool) error {
	others := slices.DeleteFunc(g.taken(), func(other *cluster.Member) bool { return other == m })
	if err := os.RemoveAll(m.DataDir); err != nil {
		return err
	}
	memberRecord := g.records[m]
	if bySelf {
		var urls []string
		for _, other := range others {
			urls = append(urls, other.PeerURL)
		}
		memberRecord.args = []string{"--join=" + strings.Join(urls, ","), "--initial-cluster=" + testcluster.InitialCluster(others...)}
	} else {
		if err := g.insist(fmt.Sprintf("kvctl member add %s --peer-urls=%s", m.Name, m.PeerURL)); err != nil {
			return err
		}
		memberRecord.args = []string{"--initial-cluster=" + testcluster.InitialCluster(append(others, m)...), "--initial-cluster-state=existing"}
	}
	g.note("%s starts with an empty directory, by itself %t", m.Name, bySelf)
	memberRecord.taken, memberRecord.wiped = true, false
	if err := g.start(m); err != nil || !bySelf {
		return err
	}
	// The cluster does not know of the member until it has requested to join.
	return g.await(m.Name+" is a member", func() error {
		s, _, said := g.desk.status(g.ctx)
		if !slices.ContainsFunc(s.GetMembers(), func(known *kvdpb.MemberStatus) bool { return known.Name == m.Name }) {
			return fmt.Errorf("kvctl status does not list it: %s", said)
		}
		return nil
	})
}

// remove permanently removes a random member.
func (g *game) remove(rng *rand.Rand) error {
	m := g.one(rng)
	if len(g.taken()) == least {
		g.note("there are %d members", least)
		return nil
	}
	g.intend(m) // it ends by itself
	defer g.breakCarried().over(traffic.Election)
	if err := g.insist("kvctl member remove " + m.Name); err != nil {
		return err
	}
	g.records[m].taken = false
	if rng.IntN(2) == 0 {
		return g.stop(m)
	}
	return g.await(m.Name+" ends, because it was removed", func() error {
		if m.Running() {
			return fmt.Errorf("it runs")
		}
		return m.Process().Err()
	})
}

// split splits a shard at one of the keys that the clients use, so that they write to both halves.
func (g *game) split(rng *rand.Rand) error {
	return g.propose("kvctl shard split " + traffic.Key(rng.IntN(traffic.Keys)))
}

// some lists the shards to choose from. It returns none if the command fails.
func (g *game) some() []cluster.Shard {
	all, err := g.desk.shards(g.ctx)
	if err != nil {
		g.note("there is no list of shards: %v", err)
	}
	return all
}

func (g *game) merge(rng *rand.Rand) error {
	all := g.some()
	if len(all) < 2 {
		return nil
	}
	return g.propose(fmt.Sprintf("kvctl shard merge %d", all[rng.IntN(len(all)-1)].ID))
}

func (g *game) move(rng *rand.Rand) error {
	all := g.some()
	if len(all) == 0 {
		return nil
	}
	s := all[rng.IntN(len(all))]
	for _, m := range g.taken() {
		if voters := s.Voters(); len(voters) > 0 && !slices.Contains(voters, m.Name) {
			return g.propose(fmt.Sprintf("kvctl shard move %d %s %s", s.ID, voters[rng.IntN(len(voters))], m.Name))
		}
	}
	g.note("every member has a replica of shard %d", s.ID)
	return nil
}

func (g *game) transfer(rng *rand.Rand) error {
	all := g.some()
	if len(all) == 0 {
		return nil
	}
	s := all[rng.IntN(len(all))]
	voters := s.Voters()
	if len(voters) == 0 {
		return nil
	}
	return g.propose(fmt.Sprintf("kvctl shard transfer %d %s", s.ID, voters[rng.IntN(len(voters))]))
}

// settings lists the arguments of `kvctl cluster settings` from which the operator chooses.
var settings = []string{
	"set replicas 5", "reset replicas", "set owners-follow-sequencer off", "reset owners-follow-sequencer",
	"set split-bytes 16777216", "reset split-bytes", "set merge-small on", "reset merge-small", "set repair-after-seconds 5", "reset repair-after-seconds",
}

func (g *game) set(rng *rand.Rand) error {
	return g.insist("kvctl cluster settings " + settings[rng.IntN(len(settings))])
}

// renew replaces the certificate files of all members with renewed certificates.
func (g *game) renew(*rand.Rand) error {
	if g.certs == nil {
		g.note("there are no certificates")
		return nil
	}
	return renewCertificates(g.certs)
}

// restore saves a snapshot and starts a separate single-member cluster from it.
func (g *game) restore(*rand.Rand) error {
	loaded := g.cargo.Loaded()
	file := filepath.Join(g.desk.dir, "store.db")
	defer os.Remove(file)
	if err := g.insist("rm -f store.db && kvctl snapshot save --tenants=false store.db"); err != nil {
		return err
	}
	c, err := cluster.New(cluster.Options{Binary: g.kvd, Dir: g.t.TempDir(), Token: "restored"})
	if err != nil {
		return err
	}
	defer c.Close()
	m := c.Members[0]
	if err := g.desk.try(g.ctx, fmt.Sprintf("kvctl snapshot restore store.db --bump-revision 0 --name %s --data-dir %s "+
		"--initial-cluster %s=%s --initial-cluster-token restored --initial-advertise-peer-urls %s",
		m.Name, m.DataDir, m.Name, m.PeerURL, m.PeerURL)); err != nil {
		return err
	}
	if err := c.StartAll(g.ctx); err != nil {
		return err
	}
	return g.compareRestored(c, file, loaded)
}
