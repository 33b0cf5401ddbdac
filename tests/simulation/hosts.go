package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

const (
	// hostsScenario is the name of the scenario that adds and removes the hosts of tenants (see
	// hostRound), instead of injecting the default random faults.
	hostsScenario = "tenant-hosts"
	// hostChanges is the number of times that one simulation adds, removes or powers off hosts.
	// maxHosts is the maximum number of running hosts.
	hostChanges = 3
	maxHosts    = 6
	// repairAfter is the value that this scenario uses for the cluster setting
	// repair-after-seconds.
	repairAfter = 5 * time.Second
)

var zones = []string{"a", "b", "c"}

// hostRound is a simulation of tenants on hosts in three zones. It adds hosts, removes them, and
// powers them off permanently. Like a careful operator, it takes a host away only after kvd has
// reported that this is safe. The embedded round.members lists the hosts that are running or will
// be restarted.
type hostRound struct {
	*round
	zone map[*member]string
	// lost holds the hosts that are permanently off but still in the member list.
	lost    []*member
	tenants []*tenant
}

func playHosts(w *whole.World, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 2))
	p := &plan{seed: seed, initialMembers: pick(rng, []int{3, 3, 3, 4, 5})}
	r := &hostRound{round: &round{plan: p, World: w, rng: rng, stop: make(chan struct{})}, zone: map[*member]string{}}
	r.Note("seed %d: %s, %d hosts", seed, hostsScenario, p.initialMembers)
	r.OnExit = r.exited
	for i := range p.initialMembers {
		r.newHost(zones[i%len(zones)])
	}
	for _, m := range r.members {
		m.Flags = append(m.Flags, r.initialCluster())
		m.Start()
	}
	r.awaitReady("at the start")
	r.changeSetting("repair-after-seconds", fmt.Sprint(repairAfter.Seconds()))
	r.setReplicas(len(zones))
	for i := range 2 + rng.IntN(2) {
		r.tenants = append(r.tenants, r.createTenant(fmt.Sprint("t", i)))
	}
	// Write to the first tenant only. The other tenants have no clients, so they become idle and
	// sleep.
	r.keepWriting(r.tenants[0])

	for range hostChanges {
		r.changeHosts()
		// Wait for the tenants to stabilize only sometimes, so that the next host change often
		// begins while tenant members are still being moved.
		if rng.IntN(3) == 0 && len(r.emptyZones()) == 0 {
			r.checkTenantsStable()
		}
	}
	for _, zone := range r.emptyZones() {
		r.addHost(zone)
	}
	r.checkTenantsStable()
	r.removeLostHosts()
	close(r.stop)
	r.working.Wait()
	r.checkHostsStable()
	r.checkTenantsSurviveZone(pick(rng, zones))
}

func (r *hostRound) newHost(zone string) *member {
	m := r.newMember()
	m.Flags = append(m.Flags, "--zone="+zone, "--tenant-ports=23800-23809")
	m.cli = r.connect(m.ClientURL(), "")
	r.members, r.zone[m] = append(r.members, m), zone
	return m
}

func (r *hostRound) hostsIn(zone string) []*member {
	return slices.DeleteFunc(slices.Clone(r.members), func(m *member) bool { return r.zone[m] != zone })
}

func (r *hostRound) emptyZones() []string {
	return slices.DeleteFunc(slices.Clone(zones), func(zone string) bool { return len(r.hostsIn(zone)) > 0 })
}

// changeHosts makes one random change: it adds a host, removes a host, powers a host off
// permanently, or powers a zone off temporarily. Sometimes it also injects a short fault while the
// tenant members are being moved.
func (r *hostRound) changeHosts() {
	victim, n := r.anyHost(), r.rng.IntN(7)
	switch empty := r.emptyZones(); {
	case len(r.members) < 3:
		r.addHost(pick(r.rng, empty))
	case n < 2 && len(r.members) < maxHosts:
		r.addHost(pick(r.rng, zones))
	case n == 2:
		r.interruptZone(r.zone[victim])
	default:
		if r.rng.IntN(2) == 0 && len(r.members) < maxHosts {
			r.addHost(r.zone[victim]) // add the replacement before removing the host
		}
		if n%2 == 0 {
			r.removeHost(victim)
		} else {
			r.loseHost(victim)
		}
	}
	time.Sleep(between(r.rng, 10*time.Millisecond, 2*repairAfter))
	if r.rng.IntN(3) == 0 {
		r.interruptHost()
	}
}

// addHost starts a host with --join and waits until it is a voting member.
func (r *hostRound) addHost(zone string) {
	r.removeLostHosts() // the cluster rejects a new member while another is down
	var urls []string
	for _, m := range r.members {
		urls = append(urls, m.PeerURL())
	}
	via, m := r.anyHost(), r.newHost(zone)
	r.Note("OPERATION add %s in zone %s", m.Name, zone)
	m.Flags = append(m.Flags, "--join="+strings.Join(urls, ","))
	m.Start()
	r.until(completionTimeout, "adding "+m.Name, func(ctx context.Context) error {
		entry, err := via.listed(ctx, m.PeerURL())
		if err == nil && (entry == nil || entry.IsLearner || !m.Ready()) {
			err = fmt.Errorf("its entry in the member list is {%v}", entry)
		}
		return err
	})
	r.Counts["hosts added"]++
}

// removeHost removes a running host, which must hand its replicas over and exit.
func (r *hostRound) removeHost(m *member) {
	r.awaitSafeToLose(m)
	r.Note("OPERATION remove %s in zone %s", m.Name, r.zone[m])
	r.members = r.others(m)
	r.unlist(m)
	r.until(completionTimeout, "a removed host exits", func(context.Context) error {
		if m.Running() {
			return fmt.Errorf("%s is still running", m.Name)
		}
		return nil
	})
	r.Counts["hosts removed"]++
}

// loseHost powers a host off permanently. Sometimes it also removes the host from the member list
// at once.
func (r *hostRound) loseHost(m *member) {
	r.awaitSafeToLose(m)
	r.Note("FAULT lose %s in zone %s", m.Name, r.zone[m])
	m.PowerOff()
	r.members, r.lost = r.others(m), append(r.lost, m)
	if r.rng.IntN(3) == 0 {
		r.removeLostHosts()
	}
	r.Counts["hosts lost"]++
}

func (r *hostRound) removeLostHosts() {
	for _, m := range r.lost {
		r.Note("OPERATION remove the lost %s", m.Name)
		r.unlist(m)
	}
	r.lost = nil
}

func (r *hostRound) unlist(m *member) {
	_ = m.cli.Close()
	r.until(completionTimeout, "removing "+m.Name, func(ctx context.Context) error { return r.anyHost().delist(ctx, m) })
}

// awaitSafeToLose waits until a host is safe to stop permanently, like "kvctl member safe-to-stop
// --for-good --wait".
func (r *hostRound) awaitSafeToLose(m *member) {
	r.removeLostHosts()
	r.until(completionTimeout, m.Name+" becomes safe to stop", func(ctx context.Context) error {
		answer, err := r.anyHost().admin().SafeToStop(ctx, &kvdpb.SafeToStopRequest{Members: []string{m.Name}, ForGood: true})
		if err == nil && !answer.Safe {
			err = fmt.Errorf("not safe: %s", answer.Why)
		}
		return err
	})
}

// interruptZone powers off all hosts of a zone for long enough that their tenant members are moved
// to other zones, and then restarts them.
func (r *hostRound) interruptZone(zone string) {
	r.Note("FAULT zone %s loses power", zone)
	for _, m := range r.hostsIn(zone) {
		m.PowerOff()
	}
	time.Sleep(repairAfter + between(r.rng, 100*time.Millisecond, 2*repairAfter))
	r.heal()
	r.awaitReady("after their zone has returned")
	r.Counts["zone outages"]++
}

func (r *hostRound) interruptHost() {
	f := pick(r.rng, faultsNamed("kill", "stop", "power-loss", "pause", "isolate", "cut-link"))
	victim := r.anyHost()
	peer := pick(r.rng, r.others(victim))
	r.Note("FAULT %s: %s, peer %s", f, victim.Name, peer.Name)
	f.inject(r.round, victim, peer)
	time.Sleep(between(r.rng, 200*time.Millisecond, 2*repairAfter))
	r.heal()
	r.awaitReady("after healing")
	r.Counts["faults"]++
}
