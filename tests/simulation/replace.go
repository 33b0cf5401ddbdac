package simulation

import (
	"context"
	"fmt"
	"slices"
	"time"
)

var replacementFlags = append([]string{"--tenant-ports=23800-23809"}, briefRetention...)

func replacementScenario(members int) scenario {
	return scenario{
		name: fmt.Sprint("replace-machines-", members), members: members, shards: 2, flags: replacementFlags,
		together: true, allReplicas: true, smallDisks: true, story: replaceMachines,
	}
}

// replacement replaces one machine. It tests the rule that a sequence of steps that is safe on etcd
// is safe on kvd.
type replacement struct {
	*controller
	stores     *replacedStores
	old, added *member
	// learner is set if the new member joins as a learner.
	learner bool
}

// replacementOrder is an order of steps that is safe on etcd with at least minMembers members.
type replacementOrder struct {
	name       string
	minMembers int
	steps      func(*replacement)
}

var replacementOrders = []replacementOrder{
	{"add, wait, remove", 1, func(x *replacement) { x.add(); x.wait(); x.retire(x.old) }},
	// etcd commits the removal only with a quorum that has the data.
	{"add, remove, wait", 1, func(x *replacement) { x.add(); x.retire(x.old); x.wait() }},
	{"remove, add, wait", 3, func(x *replacement) { x.retire(x.old); x.add(); x.wait() }},
	{"destroy, remove, add, wait", 3, func(x *replacement) { x.destroy(x.old); x.retire(x.old); x.add(); x.wait() }},
	{"add, wait, destroy, remove", 3, func(x *replacement) { x.add(); x.wait(); x.destroy(x.old); x.retire(x.old); x.recheck() }},
}

// replaceMachines replaces every machine of the cluster, each with a random procedure, while copies
// are slow and clients write to the host cluster and to tenants.
func replaceMachines(s *spread) {
	s.spreadOwners = s.rng.IntN(2) == 0
	s.placeOwners()
	stores := newReplacedStores(s.round)
	orders := slices.DeleteFunc(slices.Clone(replacementOrders), func(o replacementOrder) bool { return s.initialMembers < o.minMembers })
	initial, slowest := slices.Clone(s.members), s.rng.IntN(s.initialMembers)
	for _, i := range s.rng.Perm(s.initialMembers) {
		// Virtual time costs CPU time, so only one replacement gets the lowest bandwidth.
		s.Network.Bandwidth = slowBandwidth
		if i != slowest {
			s.Network.Bandwidth <<= 2 + s.rng.IntN(3)
		}
		x, order := &replacement{controller: newController(s.round), stores: stores, old: initial[i], learner: s.rng.IntN(2) == 0}, pick(s.rng, orders)
		s.Note("OPERATION replace %s: %s; learner %t, signal %s, timeout %v, reads the list %t, %d KiB/s",
			x.old.Name, order.name, x.learner, x.signal, x.timeout.Round(time.Millisecond), x.readsList, s.Network.Bandwidth>>10)
		order.steps(x)
		s.operating.Wait()
		s.Counts["machines replaced"]++
	}
	stores.checkServe("after the last machine was destroyed", s.members)
	s.until(completionTimeout, "the cluster becomes healthy", s.healthy)
	countCopies(s.round)
	stores.checkComplete()
	// No signal may raise a false alarm about a healthy, idle cluster.
	for _, signal := range catchUpSignals {
		m, reference := s.anyHost(), s.anyHost()
		s.eventually(signal.name+" shows that an idle member has caught up", func(ctx context.Context) error {
			return signal.caughtUp(ctx, m, reference)
		})
	}
}

func (x *replacement) add() {
	x.added = x.newMember()
	x.added.Flags = append(x.added.Flags, replacementFlags...)
	x.added.cli = x.connect(x.added.ClientURL(), "")
	if x.rng.IntN(4) == 0 {
		x.operating.Go(x.crashDuringCopy)
	}
	x.addVoter(x.added, x.learner)
}

// crashDuringCopy crashes and restarts a member soon after the new member has started. It spares
// the old member, which could otherwise be removed as dead.
func (x *replacement) crashDuringCopy() {
	for !x.added.Ready() {
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(between(x.rng, 10*time.Millisecond, 4*time.Second))
	staying := x.others(x.old)
	i := x.rng.IntN(len(staying))
	victim, reference := staying[i], staying[(i+1)%len(staying)]
	x.inject(victim, "kill", "power-loss")
	time.Sleep(between(x.rng, 10*time.Millisecond, 2*time.Second))
	victim.Start()
	x.awaitCaughtUp(victim, reference)
	x.Counts["faults"]++
}

// inject applies one of the named faults to a member.
func (x *replacement) inject(m *member, names ...string) {
	f := pick(x.rng, faultsNamed(names...))
	x.Note("FAULT %s: %s", f, m.Name)
	f.inject(x.round, m, nil)
}

// wait waits until the new member appears to have caught up, and sometimes puts that to the test.
func (x *replacement) wait() {
	// etcd promotes only a learner that has caught up, so a tool need not check again.
	if !x.learner || x.rng.IntN(2) == 0 {
		x.awaitCaughtUp(x.added, x.members[0])
	}
	if tolerated := (len(x.members) - 1) / 2; tolerated > 0 && x.rng.IntN(x.initialMembers) == 0 {
		x.stopOthers(tolerated)
	}
}

// recheck checks every member after the removal of a dead member from a cluster with a spare one.
// etcd does not need this step. kvd removes a dead member at once, and only then copies its
// replicas.
func (x *replacement) recheck() {
	for _, m := range x.members {
		x.call("reading the member list of "+m.Name, func(ctx context.Context, _ *member) error {
			entry, err := m.listed(ctx, x.old.PeerURL())
			if entry != nil {
				x.Fail("%s lists %s after its removal", m.Name, x.old.Name)
			}
			return err
		})
		x.awaitCaughtUp(m, x.members[0])
	}
}

// stopOthers stops n members other than the new one, checks that the rest serve, and restarts them.
func (x *replacement) stopOthers(n int) {
	x.operating.Wait()
	others := x.others(x.added)
	x.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for _, m := range others[:n] {
		x.inject(m, "kill", "stop", "power-loss")
	}
	kind := "voter"
	if x.learner {
		kind = "learner"
	}
	x.stores.checkServe(fmt.Sprintf("without a minority, after the %s %s appeared to have caught up", kind, x.added.Name), append(others[n:], x.added))
	x.heal()
	for _, m := range others[:n] {
		x.awaitCaughtUp(m, x.added)
	}
	x.Counts["outages"]++
}
