package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// missedFlags allow membership changes while a member is down.
var missedFlags = []string{"--strict-reconfig-check=false", "--tenant-ports=23800-23809", "--auth-token-ttl=1000000"}

// addVoter adds a member through via, and waits until it is promoted. The member cannot reach stale.
func (s *spread) addVoter(via, stale *member) *member {
	m := s.newMember()
	s.setLinks(m, []*member{stale}, cut, cut)
	s.Note("OPERATION add %s", m.Name)
	m.Flags, m.cli = append(m.Flags, missedFlags...), s.connect(m.ClientURL(), via.cli.Token)
	s.until(completionTimeout, "adding "+m.Name, func(ctx context.Context) error { return via.enlist(ctx, m, true) })
	s.startAdded(m)
	s.until(completionTimeout, m.Name+" starts", func(context.Context) error {
		if m.Start(); !m.Ready() {
			return errors.New("it is not ready")
		}
		return nil
	})
	s.promote(via, m)
	return m
}

// replaceVoter adds a member, removes old, and waits until old has handed its replicas over.
func (s *spread) replaceVoter(via, old, stale *member) *member {
	added := s.addVoter(via, stale)
	s.Note("OPERATION remove %s", old.Name)
	old.mayExit, s.members = true, s.others(old)
	s.until(completionTimeout, "removing "+old.Name, func(ctx context.Context) error { return added.delist(ctx, old) })
	s.until(completionTimeout, old.Name+" exits", func(context.Context) error {
		if old.Running() {
			return errors.New("it is still running")
		}
		return nil
	})
	return added
}

// returnAfterReplacements leaves a quorum that consists of a new member, and of a member that has
// missed its addition. The seed chooses whether the third member is replaced too.
func returnAfterReplacements(s *spread) {
	t := s.createTenant("t")
	stale, second, third := s.members[2], s.members[1], s.members[0]
	s.Note("FAULT %s loses power", stale.Name)
	stale.PowerOff()
	added := s.replaceVoter(third, second, stale)
	if s.rng.IntN(2) == 0 {
		third = s.replaceVoter(added, third, stale)
	}
	s.eventually("a write to the tenant", func(ctx context.Context) error {
		return s.visit(t, added, func(seat *member) error { return t.put(ctx, seat, "missed") })
	})
	s.Note("FAULT %s loses power", third.Name)
	third.PowerOff()
	if s.rng.IntN(2) == 0 {
		added.Kill()
		added.Start()
	}
	s.setLinks(stale, s.members, whole.Link{}, whole.Link{})
	stale.Start()
	s.eventually("the returning member and the new one serve", func(ctx context.Context) error {
		for _, m := range []*member{added, stale} {
			if err := s.putAndGet(ctx, m, s.keys[0]); err != nil {
				return err
			}
		}
		return s.visit(t, stale, func(seat *member) error { return s.checkKeys(ctx, t, seat) })
	})
}

// missTenantMove leaves a tenant with a quorum that needs a member of which one host has never
// heard. The host cluster has no quorum, so that host cannot catch up.
func missTenantMove(s *spread) {
	t := s.createTenant("t")
	before := s.hostsOf(s.members[0])
	stale, old, via := before[0], before[1], before[2]
	s.Note("FAULT %s is isolated", stale.Name)
	s.setLinks(stale, s.others(stale), cut, cut)
	added := s.replaceVoter(via, old, stale)
	after := s.hostsOf(via)
	successor := after[slices.IndexFunc(after, func(m *member) bool { return !slices.Contains(before, m) })]
	s.eventually("a write to the tenant", func(ctx context.Context) error {
		return s.visit(t, successor, func(seat *member) error { return t.put(ctx, seat, "missed") })
	})
	var lost []string
	for _, m := range s.members {
		if m != stale && m != successor {
			m.PowerOff()
			lost = append(lost, m.Name)
		}
	}
	s.Note("FAULT %v lose power; %s is the new member", lost, added.Name)
	s.setLinks(stale, []*member{successor}, whole.Link{}, whole.Link{})
	s.eventually("the tenant serves through the isolated host", func(ctx context.Context) error {
		return s.visit(t, stale, func(seat *member) error { return errors.Join(t.put(ctx, seat, "last"), s.checkKeys(ctx, t, seat)) })
	})
	slices.Sort(lost)
	s.eventually("the status names exactly the lost members", func(ctx context.Context) error {
		status, err := s.status(ctx, stale)
		advises := func(p *kvdpb.Problem) bool { return strings.Contains(p.Advice, "--lost "+strings.Join(lost, ",")+" ") }
		if err == nil && !slices.ContainsFunc(status.Problems, advises) {
			err = fmt.Errorf("it reports %v", status.Problems)
		}
		return err
	})
}

// hostsOf returns the three hosts of the only tenant.
func (s *spread) hostsOf(via *member) (hosts []*member) {
	s.eventually("the tenant has three members", func(ctx context.Context) error {
		list, err := via.tenantAdmin().List(ctx, &kvdpb.TenantListRequest{})
		if err != nil {
			return err
		}
		hosts = nil
		for _, seat := range list.Tenants[0].Seats {
			if seat.State != kvdpb.Seat_SEATED {
				return fmt.Errorf("it has the member %v", seat)
			}
			hosts = append(hosts, s.member(seat.HostName))
		}
		return nil
	})
	return hosts
}

// missed is the part of a disaster in which the survivor stale has missed the addition of the
// survivor added. Both are nil in other seeds.
type missed struct{ stale, added *member }

// missAddition adds a member while another one is isolated, in a third of the seeds.
func (d *disaster) missAddition() {
	if d.rng.IntN(3) > 0 {
		return
	}
	via := d.members[0]
	via.Flags = append(via.Flags, missedFlags[0])
	via.Kill()
	d.awaitReady("after the restart")
	d.missed.stale = pick(d.rng, d.members[1:])
	d.Note("FAULT %s is isolated", d.missed.stale.Name)
	d.setLinks(d.missed.stale, d.others(d.missed.stale), cut, cut)
	d.missed.added = d.addVoter(via, d.missed.stale)
	d.Counts["survivors that missed a member"]++
}

// spareMissed moves both members of a missed addition to the survivors. In half of the seeds, they
// are the only survivors.
func (d *disaster) spareMissed() {
	if d.missed.added == nil {
		return
	}
	d.lost = slices.DeleteFunc(slices.Clone(d.lost), d.missed.has)
	if len(d.lost) == 0 || d.rng.IntN(2) == 0 {
		d.lost = slices.DeleteFunc(slices.Clone(d.members), d.missed.has)
	}
	d.lost = slices.Clip(d.lost)
	d.survivors = slices.DeleteFunc(slices.Clone(d.members), func(m *member) bool { return slices.Contains(d.lost, m) })
}

func (m missed) has(other *member) bool { return other == m.stale || other == m.added }

// awaitMissed gives the members of a missed addition the time to redial over the repaired link.
func (d *disaster) awaitMissed() {
	if d.missed.added != nil {
		time.Sleep(callTimeout)
	}
}

// compete starts the same recovery at a second coordinator, in half of the seeds. Call check after
// the first one has returned: there must have been one recovery, with all running members.
func (d *disaster) compete() (check func()) {
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan *kvdpb.RecoveryPlan, 1)
	competes := d.rng.IntN(2) == 0
	if competes {
		via, req := pick(d.rng, d.survivors), d.request(d.lost)
		go func() {
			for ctx.Err() == nil {
				if plan, err := admin.Recover(ctx, via.recovery(), req, func(*kvdpb.RecoverResponse) {}); err == nil {
					result <- plan
					return
				}
				time.Sleep(time.Second)
			}
		}()
	}
	return func() {
		defer cancel()
		if !d.recovered {
			return
		}
		plan := d.plans[len(d.plans)-1]
		for _, m := range d.survivors {
			if !slices.ContainsFunc(plan.Survivors, func(s *kvdpb.Member) bool { return s.Name == m.Name }) {
				d.Fail("the recovery has left out the running member %s: %v", m.Name, plan)
			}
		}
		if !competes {
			return
		}
		d.Counts["recoveries with two coordinators"]++
		select {
		case other := <-result:
			if !proto.Equal(plan, other) {
				d.Fail("the second coordinator has carried out another plan: %v", other)
			}
		case <-time.After(completionTimeout):
			d.Fail("the second coordinator has not returned")
		}
	}
}
