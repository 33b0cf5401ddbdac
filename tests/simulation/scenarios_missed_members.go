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

// addVoter adds and promotes a member through via. The new member cannot reach stale.
func (s *spread) addVoter(via, stale *member) *member {
	m := s.newMember()
	s.setLinks(m, []*member{stale}, cut, cut)
	s.Note("OPERATION add %s", m.Name)
	m.Flags, m.cli = append(m.Flags, missedFlags...), s.connect(m.ClientURL(), via.cli.Token)
	s.until(completionTimeout, "adding "+m.Name, func(ctx context.Context) error { return via.enlist(ctx, m, true) })
	s.startAdded(m)
	s.until(completionTimeout, m.Name+" starts", func(context.Context) error {
		m.Start()
		if !m.Ready() {
			return errors.New("it is not ready")
		}
		return nil
	})
	s.promote(via, m)
	return m
}

// retire removes a member through via, and waits until it has handed its replicas over.
func (s *spread) retire(via, old *member) {
	s.Note("OPERATION remove %s", old.Name)
	old.mayExit, s.members = true, s.others(old)
	s.until(completionTimeout, "removing "+old.Name, func(ctx context.Context) error { return via.delist(ctx, old) })
	s.until(completionTimeout, old.Name+" exits", func(context.Context) error {
		if old.Running() {
			return errors.New("it is still running")
		}
		return nil
	})
}

// keepOnly powers off all other members, repairs the links, and returns the names of the others.
func (s *spread) keepOnly(kept []*member) (lost []string) {
	for _, m := range s.members {
		if !slices.Contains(kept, m) {
			m.PowerOff()
			lost = append(lost, m.Name)
		}
	}
	s.Note("FAULT %v lose power", lost)
	for _, m := range kept {
		s.setLinks(m, kept, whole.Link{}, whole.Link{})
	}
	slices.Sort(lost)
	return lost
}

// returnAfterReplacements leaves a quorum that consists of two new members, and of a member that
// has missed their addition.
func returnAfterReplacements(s *spread) {
	t := s.createTenant("t")
	via, stale := s.members[0], s.members[1]
	s.Note("FAULT %s loses power", stale.Name)
	stale.PowerOff()
	kept := []*member{stale}
	for range 2 {
		kept = append(kept, s.addVoter(via, stale))
		s.retire(via, s.members[2])
	}
	s.eventually("a write to the tenant", func(ctx context.Context) error {
		return s.visit(t, via, func(seat *member) error { return t.put(ctx, seat, "missed") })
	})
	s.keepOnly(kept)
	for _, m := range kept {
		if s.rng.IntN(2) == 0 {
			m.Kill()
		}
		m.Start()
	}
	s.eventually("the returning member and the new ones serve", func(ctx context.Context) error {
		for _, m := range kept {
			if err := s.putAndGet(ctx, m, s.keys[0]); err != nil {
				return err
			}
		}
		return s.visit(t, stale, func(seat *member) error { return s.checkKeys(ctx, t, seat) })
	})
}

// missTenantMoves leaves a tenant with a quorum that needs two members of which the third one's
// host has never heard. The host cluster usually has no quorum, so that host cannot catch up.
func missTenantMoves(s *spread) {
	t := s.createTenant("t")
	before := s.hostsOf(s.members[0])
	stale, via := before[0], before[1]
	s.eventually("the tenant serves through "+stale.Name, func(ctx context.Context) error {
		return s.visit(t, stale, func(seat *member) error { return t.put(ctx, seat, "seen") })
	})
	s.Note("FAULT %s is isolated", stale.Name)
	s.setLinks(stale, s.others(stale), cut, cut)
	s.retire(via, before[2])
	s.retire(via, before[3])
	kept := slices.DeleteFunc(s.hostsOf(via), func(m *member) bool { return m != stale && slices.Contains(before, m) })
	s.eventually("a write to the tenant", func(ctx context.Context) error {
		return s.visit(t, via, func(seat *member) error { return t.put(ctx, seat, "missed") })
	})
	lost := "--lost " + strings.Join(s.keepOnly(kept), ",") + " "
	s.eventually("the tenant serves through the host that was isolated", func(ctx context.Context) error {
		return s.visit(t, stale, func(seat *member) error { return errors.Join(t.put(ctx, seat, "last"), s.checkKeys(ctx, t, seat)) })
	})
	s.eventually("the status declares only the members lost that are down", func(ctx context.Context) error {
		status, err := s.status(ctx, stale)
		for _, p := range status.GetProblems() {
			if text := p.Advice + p.Command; strings.Contains(text, "--lost ") && !strings.Contains(text, lost) {
				return fmt.Errorf("it advises: %s", text)
			}
		}
		return err
	})
}

// hostsOf returns the hosts of the only tenant.
func (s *spread) hostsOf(via *member) (hosts []*member) {
	s.eventually("the tenant's members are stable", func(ctx context.Context) error {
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

// missAddition adds a member while another one is isolated, in a third of the seeds. A disaster
// with damage needs a fixed number of survivors, and leaves this out.
func (d *disaster) missAddition() {
	if d.damages || d.rng.IntN(3) > 0 {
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

// knowsNoSurvivor reports whether m has missed the addition of the only survivor. It then has no
// address at which it could learn of its removal.
func (d *disaster) knowsNoSurvivor(m *member) bool {
	return m == d.missed.stale && slices.Equal(d.survivors, []*member{d.missed.added})
}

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
