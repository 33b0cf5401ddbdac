package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
	"github.com/kvd-io/kvd/version"
)

// recoverScenario builds its own cluster, because the seed chooses the size.
var recoverScenario = scenario{name: "recover", shards: 1, together: true, anyLevel: true, story: recoverFromLoss}

// disaster is a cluster that permanently loses some of its members.
type disaster struct {
	*spread
	// stores lists the host cluster and the tenants.
	stores          []*witness
	lost, survivors []*member
	missed          missed
	// plans holds the plan of each recovery that may have been carried out.
	plans []*kvdpb.RecoveryPlan
	// recovered is set if the last of them has removed all lost members.
	recovered bool
	// damages is set if the disaster also corrupts the replica that the plan would build on.
	damages bool
	// shrunk is set if a further member was lost during the recovery.
	shrunk bool
	backup bool
	// users lists the users whose creation was acknowledged, in order.
	users []string
}

// recoverFromLoss destroys any subset of 3 to 9 members during writes and shard operations. It
// interrupts the recovery, and finally starts the lost members again.
func recoverFromLoss(s *spread) { (&disaster{spread: s, damages: s.rng.IntN(8) == 0}).run() }

// recoverWithDamage is recoverFromLoss with a corrupt replica for every seed.
func recoverWithDamage(s *spread) { (&disaster{spread: s, damages: true}).run() }

func (d *disaster) run() {
	d.build()
	if d.damages {
		d.putLargeValues()
	}
	d.changeUsers()
	d.missAddition()
	for _, w := range d.stores {
		w.start(d)
	}
	d.destroy()
	close(d.stop)
	d.working.Wait()
	d.operating.Wait()
	d.awaitMissed()
	var damaged *member
	if d.damages {
		damaged = d.damageSource()
	}
	for _, w := range d.stores {
		w.noteSurviving(d, damaged)
	}
	stopWatching := d.watchRecovery(damaged)
	d.recover()
	stopWatching()
	if !d.recovered {
		d.Counts["losses that kept quorum"]++
	}
	for _, w := range d.stores {
		w.check(d)
	}
	if d.recovered {
		d.checkAftermath()
	}
	d.checkUsers()
	if d.backup {
		d.checkBackup()
	}
}

func (d *disaster) build() {
	d.initialMembers, d.spreadOwners = 3+d.rng.IntN(7), d.rng.IntN(3) > 0
	if d.damages {
		d.initialMembers = 5
	}
	d.splitKeys = []string{traffic.Key(traffic.Keys / 3), traffic.Key(2 * traffic.Keys / 3)}
	for range d.initialMembers {
		d.members = append(d.members, d.newMember())
	}
	for _, m := range d.members {
		m.Flags = append(m.Flags, d.initialCluster(), "--tenant-ports=23800-23809", "--auth-token-ttl=1000000")
	}
	d.awaitReady("at the start")
	d.reconnect((*member).ClientURL, "")
	if d.initialMembers >= 5 && !d.damages && d.rng.IntN(3) > 0 {
		d.setReplicas(3)
	}
	d.placeOwners()
	d.stores = []*witness{{}}
	for i := range d.rng.IntN(3) {
		d.stores = append(d.stores, &witness{tenant: d.createTenant(fmt.Sprint("t", i))})
	}
	d.backup = d.rng.IntN(3) == 0
	if d.backup {
		startBackup(d.round)
	}
	if d.rng.IntN(2) == 0 {
		d.openTenants()
		enableAuth(d.round)
	}
}

// openTenants keeps the tenants' clients admitted once the host cluster has authentication.
func (d *disaster) openTenants() {
	if d.finalLevel() < version.Level11 {
		return
	}
	for _, w := range d.stores[1:] {
		open := &kvdpb.TenantChangeRequest{Name: w.tenant.name, Settings: &kvdpb.TenantSettings{Open: new(true)}}
		d.until(recoveryTimeout, "opening "+open.Name, func(ctx context.Context) error {
			return errorOf(d.members[0].tenantAdmin().Change(ctx, open))
		})
	}
}

// destroy powers off the lost members in the middle of shard operations. Some survivors have fallen
// behind by then.
func (d *disaster) destroy() {
	order := slices.Clone(d.members)
	d.rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	n := 1 + d.rng.IntN(d.initialMembers-1)
	if d.damages {
		n = 3 // no shard keeps its quorum, and each keeps two replicas
	}
	d.lost, d.survivors = order[:n:n], order[n:]
	d.spareMissed()
	reshapes := slices.DeleteFunc(slices.Clone(operations), func(o operation) bool {
		return !slices.Contains([]string{"split", "merge", "move", "rebuild"}, o.name)
	})
	reshape := func() {
		if !d.damages {
			d.operate(pick(d.rng, reshapes), 0, nil)
		}
	}
	for range 1 + d.rng.IntN(4) {
		time.Sleep(between(d.rng, 20*time.Millisecond, time.Second))
		if d.rng.IntN(3) == 0 {
			m := pick(d.rng, d.survivors)
			d.Note("FAULT %s falls behind", m.Name)
			link := pick(d.rng, []whole.Link{cut, {Delay: between(d.rng, 5*time.Millisecond, 300*time.Millisecond)}})
			d.setLinks(m, d.others(m), link, link)
		}
		reshape()
	}
	if d.rng.IntN(3) > 0 {
		// The shards lag by different amounts, because their owners are on different members.
		for _, from := range d.lost {
			link := pick(d.rng, []whole.Link{{}, {Delay: between(d.rng, 50*time.Millisecond, 2*time.Second)}, {Cut: true, Only: whole.RaftConns}})
			d.Note("FAULT the links from %s become %+v", from.Name, link)
			for _, to := range d.survivors {
				d.Network.Set(from.Machine, to.Machine, link)
			}
		}
		for range d.rng.IntN(3) {
			reshape()
			time.Sleep(between(d.rng, 20*time.Millisecond, time.Second))
		}
	}
	time.Sleep(between(d.rng, time.Millisecond, time.Second))
	for _, m := range d.lost {
		d.Note("FAULT %s is lost", m.Name)
		m.PowerOff()
		if d.rng.IntN(3) == 0 {
			time.Sleep(between(d.rng, time.Millisecond, 100*time.Millisecond))
		}
	}
	for _, m := range d.survivors {
		d.setLinks(m, d.lost, cut, cut) // what is still in flight is lost
		d.setLinks(m, d.survivors, whole.Link{}, whole.Link{})
		if d.rng.IntN(4) == 0 {
			d.restart(m)
		}
	}
	time.Sleep(between(d.rng, 100*time.Millisecond, 5*time.Second))
}

func (d *disaster) restart(m *member) {
	d.Note("FAULT %s restarts", m.Name)
	pick(d.rng, []func(){m.Kill, m.PowerOff})()
	m.Start()
}

func (d *disaster) request(lost []*member) *kvdpb.RecoverRequest {
	req := &kvdpb.RecoverRequest{AllowEmpty: true, Partial: kvdpb.PartialChoice_PARTIAL_REWIND}
	for _, m := range lost {
		req.Lost = append(req.Lost, m.Name)
	}
	return req
}

func (m *member) recovery() kvdpb.RecoveryAdminClient {
	return kvdpb.NewRecoveryAdminClient(m.cli.ActiveConnection())
}

// recover runs the recovery, after up to two attempts that are interrupted.
func (d *disaster) recover() {
	via := pick(d.rng, d.survivors)
	err := within(completionTimeout, func(ctx context.Context) error {
		_, err := admin.Recover(ctx, via.recovery(), d.request(append(d.lost, pick(d.rng, d.survivors))), func(*kvdpb.RecoverResponse) {})
		return err
	})
	if !strings.Contains(status.Convert(err).Message(), "still responds") {
		d.Fail("a recovery that names a running member returned %v", err)
	}
	for range d.rng.IntN(3) {
		d.interrupt(pick(d.rng, d.survivors))
	}
	defer d.compete()()
	d.until(completionTimeout, "the recovery", func(context.Context) error {
		return within(completionTimeout, func(ctx context.Context) error {
			plan, err := admin.Recover(ctx, pick(d.rng, d.survivors).recovery(), d.request(d.lost), func(*kvdpb.RecoverResponse) {})
			d.Note("the recovery returned %v, %v", plan, err)
			if err == nil {
				d.plans, d.recovered = append(d.plans, plan), true
			} else if status.Code(err) == codes.FailedPrecondition && strings.Contains(err.Error(), "nothing to recover") {
				return nil
			} else if strings.Contains(err.Error(), "nothing was changed") || strings.Contains(err.Error(), ": add --") {
				d.Fail("the recovery failed: %v", err)
			}
			return err
		})
	})
}

// interrupt starts a recovery and injects a fault around one of its steps: the operator gives up,
// a survivor restarts, or a further member is lost.
func (d *disaster) interrupt(via *member) {
	ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
	defer cancel()
	steps, done, req := make(chan struct{}, 1), make(chan struct{}), d.request(d.lost)
	go func() {
		defer close(done)
		_, err := admin.Recover(ctx, via.recovery(), req, func(*kvdpb.RecoverResponse) {
			select {
			case steps <- struct{}{}:
			default:
			}
		})
		d.Note("the interrupted recovery returned %v", err)
	}()
	select {
	case <-steps:
	case <-done:
		return
	}
	// The next step comes a quarter of a second later at the earliest.
	victim := pick(d.rng, d.survivors)
	if d.rng.IntN(2) == 0 {
		time.Sleep(between(d.rng, time.Millisecond, 2*time.Second))
	} else {
		time.Sleep(250 * time.Millisecond)
		victim.Await(pick(d.rng, []whole.Event{whole.Synced, whole.Rename}), 1+d.rng.IntN(30), 3*time.Second)
	}
	switch fault := d.rng.IntN(4); {
	case fault == 0 && len(d.survivors) > 1 && !d.damages && victim != d.missed.added:
		d.Note("FAULT %s is lost too", victim.Name)
		victim.PowerOff()
		d.survivors = slices.DeleteFunc(d.survivors, func(m *member) bool { return m == victim })
		d.lost, d.shrunk = append(d.lost, victim), true
		cancel()
		<-done
		// The next plan does not repeat the warnings of this one, in case it was committed.
		_ = within(recoveryTimeout, func(ctx context.Context) error {
			resp, err := admin.PlanRecovery(ctx, d.survivors[0].recovery(), req)
			if resp.GetPhase() != kvdpb.RecoverResponse_PLANNED {
				d.plans = append(d.plans, resp.Plan)
			}
			return err
		})
		d.Counts["losses during a recovery"]++
	case fault > 1:
		d.restart(victim)
		time.Sleep(between(d.rng, time.Millisecond, 5*time.Second))
	}
	cancel()
	<-done
	d.Counts["interrupted recoveries"]++
}

// checkAftermath checks that the members that the recoveries have removed cannot return, and that
// the cluster repairs itself.
func (d *disaster) checkAftermath() {
	via := pick(d.rng, d.survivors)
	d.OnExit = func(m *whole.Machine, err error) {
		if !slices.Contains(d.lost, d.member(m.Name)) || !server.Removed(err) {
			d.Fail("member %s exited: %v", m.Name, err)
		}
	}
	for _, m := range d.lost {
		d.setLinks(m, d.members, whole.Link{}, whole.Link{})
		m.Start()
	}
	d.eventually("the lost members are rejected", func(context.Context) error {
		for _, m := range d.lost {
			if m.Running() && !d.knowsNoSurvivor(m) {
				return fmt.Errorf("%s runs", m.Name)
			}
		}
		return nil
	})
	for _, m := range d.lost {
		if m.Running() && within(callTimeout, func(ctx context.Context) error { return d.putAndGet(ctx, m, "lost") }) == nil {
			d.Fail("the lost member %s serves", m.Name)
		}
	}
	d.until(completionTimeout, "the shards are repaired", func(ctx context.Context) error {
		list, err := via.admin().List(ctx, &kvdpb.ShardListRequest{})
		for _, s := range list.GetShards() {
			if len(s.Replicas) < min(3, len(d.survivors)) || len(s.Replicas) > len(d.survivors) || s.Operation != "" {
				return fmt.Errorf("shard %v", s)
			}
		}
		return err
	})
	d.eventually("the event is listed", func(ctx context.Context) error {
		list, err := kvdpb.NewEventAdminClient(via.cli.ActiveConnection()).List(ctx, &kvdpb.EventListRequest{Limit: 2000})
		if !slices.ContainsFunc(list.GetEvents(), func(e *kvdpb.ClusterEvent) bool { return strings.HasPrefix(e.Message, "recovered from") }) {
			return errors.Join(errors.New("no event"), err)
		}
		return nil
	})
	for _, w := range d.stores {
		w.checkWrites(d)
	}
}
