package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/traffic"
)

// verdictTimeout is how long a member may claim to be healthy while its requests fail.
const verdictTimeout = requestTimeout

// verdict is one way to ask a member whether it is healthy. ask returns nil for yes.
type verdict struct {
	name string
	ask  func(ctx context.Context, m *member) error
}

var statusVerdict = verdict{"status", func(ctx context.Context, m *member) error {
	status, err := m.admin().Status(ctx, &kvdpb.StatusRequest{})
	for _, p := range status.GetProblems() {
		// A gap stays reported for a day, whether the member serves or not. round.healthy checks
		// it.
		if !isBackupGap(p) {
			return errors.New(p.What)
		}
	}
	return err
}}

var verdicts = []verdict{
	statusVerdict,
	{"/health", func(ctx context.Context, m *member) error { return m.probeAt(ctx, m.cli.Endpoints()[0], "/health") }},
	{"/readyz", func(ctx context.Context, m *member) error { return m.probeAt(ctx, m.cli.Endpoints()[0], "/readyz") }},
}

// positive returns those of the verdicts that say that the member is healthy.
func (m *member) positive(asked []verdict) []verdict {
	return slices.DeleteFunc(slices.Clone(asked), func(v verdict) bool {
		return within(traffic.Timeout, func(ctx context.Context) error { return v.ask(ctx, m) }) != nil
	})
}

// checkVerdicts checks a member that a fault affects. The member need not serve, but it must not
// claim to be healthy both before and after a period in which some kind of request fails.
func (o *outage) checkVerdicts(m *member) {
	for end := o.Now() + failoverTimeout; ; {
		claims, last := m.positive(verdicts), o.Now() > end
		if last && len(claims) == 0 {
			return
		}
		if o.servesEveryKind(m, o.shards, verdictTimeout) == nil {
			return
		}
		if claims = m.positive(claims); len(claims) > 0 {
			// The member may have recovered just now.
			o.mustServe(m, 0, fmt.Sprintf("%s of %s reports health during %s, so requests succeed", claims[0].name, m.Name, o))
			return
		}
		if last {
			return
		}
	}
}

func (m *member) hasSlowDisk() bool { return m.SyncDelay > 0 }

// checkStatusOfSlowMember replaces checkVerdicts for a member with a slow disk. Single requests
// time out there at random, so the status must report only that reads or writes keep failing.
func (o *outage) checkStatusOfSlowMember(m *member) {
	serves := func(ctx context.Context) error { return o.serves(ctx, m) }
	if retry(failoverTimeout, serves) != nil && len(m.positive([]verdict{statusVerdict})) > 0 {
		if err := within(callTimeout, serves); err != nil {
			o.Fail("status reports a healthy cluster while requests have failed for %v: %v", failoverTimeout, err)
		}
	}
}

// checkHungDisksReported checks that the status names each member that waits for a hung disk.
func (o *outage) checkHungDisksReported() {
	for _, m := range o.members {
		if !m.WaitsForDisk() {
			continue
		}
		via := pick(o.rng, o.unaffected)
		o.until(failoverTimeout, fmt.Sprintf("the status at %s names the hung disk of %s", via.Name, m.Name), func(ctx context.Context) error {
			status, err := o.hostAdmin(ctx, via).Status(ctx, &kvdpb.StatusRequest{})
			if err != nil {
				return err
			}
			for _, s := range status.Members {
				// The other fault may keep the member from reporting its disk.
				down := m == o.struckTwice && hasProblem(status, kvdpb.Problem_MEMBER_DOWN, s.MemberId)
				if s.Name == m.Name && (down || hasProblem(status, kvdpb.Problem_DISK_SLOW, s.MemberId)) {
					return nil
				}
			}
			return fmt.Errorf("its problems are %v", status.Problems)
		})
	}
}

// hostAdmin returns a client for the member's host cluster, which works until ctx ends.
func (r *round) hostAdmin(ctx context.Context, m *member) kvdpb.ShardAdminClient {
	if !r.has(tenantFeature) {
		return m.admin()
	}
	cli := r.connect(m.ClientURL(), "")
	context.AfterFunc(ctx, func() { _ = cli.Close() })
	return kvdpb.NewShardAdminClient(cli.ActiveConnection())
}

// stopIfSafe asks whether another member is safe to stop while the faults are active, and if so,
// stops that member. It heals a slow disk first: a voter with moderately slow syncs counts as safe,
// but gives a quorum that depends on it no bound on latency.
func (o *outage) stopIfSafe(victim *member) {
	if slices.ContainsFunc(o.members, (*member).hasSlowDisk) {
		o.healAndStop(victim)
		return
	}
	m := o.chooseToStop()
	if err := within(callTimeout, func(ctx context.Context) error { return o.safeToStop(ctx, m) }); err != nil {
		o.Note("%s keeps running: %v", m.Name, err)
		o.Counts["unsafe stops"]++
		return
	}
	o.stopSafely(m)
}

// healAndStop heals the faults, and stops another member as soon as that is called safe, as a
// rolling restart does.
func (o *outage) healAndStop(*member) {
	m := o.chooseToStop()
	o.heal()
	o.until(completionTimeout, m.Name+" becomes safe to stop", func(ctx context.Context) error { return o.safeToStop(ctx, m) })
	o.causes = []string{"the recovery from " + o.String()}
	o.stopSafely(m)
}

// healAndUse heals the faults, and sends requests to the victim as soon as it claims to be healthy.
// They must succeed at the first attempt.
func (o *outage) healAndUse(victim *member) {
	if !slices.Contains(o.gateways(), victim) {
		return
	}
	v := pick(o.rng, verdicts)
	o.heal()
	o.until(completionTimeout, fmt.Sprintf("%s of %s reports health", v.name, victim.Name), func(ctx context.Context) error {
		// This call fails until the test's own client has reconnected.
		if _, err := victim.maintenance().Status(ctx, &pb.StatusRequest{}); err != nil {
			return err
		}
		return v.ask(ctx, victim)
	})
	o.mustServe(victim, 0, fmt.Sprintf("requests succeed once %s of %s reports health after %s", v.name, victim.Name, o))
	o.Counts["healthy verdicts tried"]++
}

// chooseToStop returns an unaffected member, preferably one with a role.
func (o *outage) chooseToStop() *member {
	other := pick(o.rng, o.unaffected)
	if m := pick(o.rng, roles).find(o.round, other); slices.Contains(o.unaffected, m) {
		return m
	}
	return other
}

// safeToStop returns nil if a random unaffected member says that m is safe to stop.
func (o *outage) safeToStop(ctx context.Context, m *member) error {
	answer, err := o.hostAdmin(ctx, pick(o.rng, o.unaffected)).SafeToStop(ctx, &kvdpb.SafeToStopRequest{Members: []string{m.Name}})
	if err == nil && !answer.Safe {
		err = fmt.Errorf("not safe: %s", answer.Why)
	}
	return err
}

// stopSafely stops a member that was called safe to stop. The other members must keep serving.
func (o *outage) stopSafely(m *member) {
	f := pick(o.rng, faultsNamed("stop", "kill", "power-loss"))
	o.Note("FAULT %s: %s, which is safe to stop", f, m.Name)
	o.noteFault(fmt.Sprintf("the %s of %s, which was called safe to stop", f, m.Name), func(other *member) bool { return other == m })
	f.inject(o.round, m, nil)
	o.checkUnaffectedServe()
	o.Counts["safe stops"]++
}
