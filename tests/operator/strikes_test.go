package operator

import (
	"errors"
	"math/rand/v2"
	"os"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/traffic"
)

// Strikes are unplanned faults. They occur one at a time, as soon as kvctl status reports a healthy
// cluster, and sometimes during a shard operation.

// strikes is one fault, as recorded for the clients of several clusters.
type strikes []*traffic.Strike

func (all strikes) over(after time.Duration) {
	for _, s := range all {
		s.Over(after)
	}
}

// strikeAll records a fault for the host cluster and all tenants.
func (g *game) strikeAll() strikes {
	all := strikes{g.company.Strike()}
	for _, t := range g.tenants {
		all = append(all, t.company.Strike())
	}
	return all
}

// breakCarried records an expected disruption for the tenants whose clients connect to any host.
// Even a planned shutdown closes the tenant connections that the stopping host forwards.
func (g *game) breakCarried() (all strikes) {
	for _, t := range g.tenants {
		if t.anywhere {
			all = append(all, t.company.Strike())
		}
	}
	return all
}

// kill kills a member, and a second one if the round allows two faults at once.
func (g *game) kill(rng *rand.Rand) error {
	return g.strike(rng, func(m *cluster.Member) error { return nil })
}

// lose kills a member and deletes its data.
func (g *game) lose(rng *rand.Rand) error {
	return g.strike(rng, func(m *cluster.Member) error {
		g.note("%s has lost its disk", m.Name)
		g.records[m].wiped = true
		return os.RemoveAll(m.DataDir)
	})
}

// strike waits until the cluster is healthy, kills g.faults members, and calls then with the first
// of them. It returns when the operator has made the cluster healthy again.
func (g *game) strike(rng *rand.Rand, then func(*cluster.Member) error) error {
	members, amid, away := g.taken(), rng.IntN(3) == 0, rng.IntN(2) == 0
	rng.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	if amid {
		change := []func(*game, *rand.Rand) error{(*game).split, (*game).merge, (*game).move, (*game).transfer}[rng.IntN(4)]
		inner := rand.New(rand.NewPCG(rng.Uint64(), 0))
		g.background.Go(func() { _ = change(g, inner) }) // whatever comes of it, nothing may be lost
		defer g.background.Wait()
	}
	if err := g.waitHealthy(); err != nil {
		return err
	}
	strike := g.strikeAll()
	for _, m := range members[:g.faults] {
		g.note("%s is killed", m.Name)
		g.intend(m)
		if err := m.Kill(); err != nil {
			return err
		}
	}
	if g.faults == 1 {
		strike.over(traffic.Election)
	}
	if err := then(members[0]); err != nil {
		return err
	}
	if away && g.faults == 1 {
		if err := g.miss(members[0]); err != nil {
			return err
		}
	}
	if err := g.waitHealthy(); err != nil {
		return err
	}
	if g.faults > 1 {
		strike.over(0)
	}
	return nil
}

// freeze suspends a random member's process for up to about 6 seconds, as if its machine had
// stalled.
func (g *game) freeze(rng *rand.Rand) error {
	m, long := g.one(rng), time.Duration(100+rng.IntN(6000))*time.Millisecond
	if err := g.waitHealthy(); err != nil {
		return err
	}
	strike := g.strikeAll()
	g.note("%s stands still for %v", m.Name, long)
	if err := m.Pause(); err != nil {
		return err
	}
	if err := timeutil.Wait(g.ctx, long); err != nil {
		return err
	}
	if err := m.Resume(); err != nil {
		return err
	}
	strike.over(traffic.Election)
	return g.waitHealthy()
}

// crawl makes every write to the first member's disk take a fraction of a second for a while.
func (g *game) crawl(rng *rand.Rand) error {
	if g.disk == nil {
		g.note("no member has a disk of its own")
		return nil
	}
	if err := g.waitHealthy(); err != nil {
		return err
	}
	long, still := time.Duration(1000+rng.IntN(6000))*time.Millisecond, time.Duration(50+rng.IntN(400))*time.Millisecond
	strike := g.strikeAll()
	g.note("the disk of %s stands still for %v at a time, for %v", g.cluster.Members[0].Name, still, long)
	for began := time.Now(); time.Since(began) < long; {
		if err := g.disk.Freeze(); err != nil {
			return err
		}
		if err := errors.Join(timeutil.Wait(g.ctx, still), g.disk.Thaw(), timeutil.Wait(g.ctx, 20*time.Millisecond)); err != nil {
			return err
		}
	}
	strike.over(traffic.Election)
	return g.waitHealthy()
}
