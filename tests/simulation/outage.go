package simulation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// outage is an episode whose faults stay within what the status says the cluster survives, and last
// until the cluster has failed over. Every healthy member must serve every kind of request, and no
// other member may claim to be healthy unless it serves too.
type outage struct {
	*round
	// shards lists the shards at the start. No operation runs during an outage.
	shards []*kvdpb.ShardInfo
	// unaffected lists the gateways that no fault affects.
	unaffected []*member
	leases     map[*member]*renewedLease
	// causes describes the faults so far.
	causes []string
	// struckTwice is the member that both faults hit, if there is one.
	struckTwice *member
}

// outage plays an outage that begins with the given fault. The cluster must be healthy.
func (r *round) outage(f fault) {
	o := &outage{round: r, unaffected: slices.Clone(r.gateways()), leases: map[*member]*renewedLease{}}
	tolerated := o.inspect()
	for _, m := range o.unaffected {
		o.leases[m] = r.renewLease(m)
	}
	victim := o.inject(f)
	if second := pick(r.rng, r.faults); tolerated > 1 && f.costsMember() && second.costsMember() {
		time.Sleep(between(r.rng, time.Millisecond, 3*time.Second))
		if o.inject(second) == victim {
			o.struckTwice = victim
		}
		r.Counts["outages of two members"]++
	}
	o.checkMembers()
	if r.rng.IntN(4) == 0 {
		// Some effects of a fault appear only after a queue has filled or a timeout has passed.
		time.Sleep(between(r.rng, time.Second, 30*time.Second))
		o.checkMembers()
	}
	o.checkHungDisksReported()
	pick(r.rng, []func(*member){o.stopIfSafe, o.stopIfSafe, o.healAndStop, o.healAndUse})(victim)
	for _, m := range r.gateways() {
		o.leases[m].abandon()
	}
	r.Counts["outages"]++
}

// inspect lists the shards, and returns the number of member failures that the cluster claims to
// survive.
func (o *outage) inspect() (tolerated uint32) {
	via := pick(o.rng, o.gateways())
	o.until(recoveryTimeout, "reading the fault tolerance", func(ctx context.Context) error {
		status, err := via.admin().Status(ctx, &kvdpb.StatusRequest{})
		if err == nil {
			tolerated = status.GetFaultTolerance().GetFailures()
			o.shards, err = via.shards(callTimeout)
		}
		return err
	})
	return tolerated
}

// costsMember reports whether the fault counts as the failure of its victim, and of nothing else.
func (f fault) costsMember() bool { return f.leavesServing != nil && !f.leavesServing(nil, nil) }

func (o *outage) inject(f fault) *member {
	victim := o.strike(f)
	o.noteFault(fmt.Sprintf("the fault %s of %s", f, victim.Name), func(m *member) bool { return !f.leavesServing(m, victim) })
	return victim
}

// noteFault records a fault, and stops expecting service from the members that it affects.
func (o *outage) noteFault(cause string, affects func(*member) bool) {
	o.causes = append(o.causes, cause)
	for _, m := range o.gateways() {
		if affects(m) {
			o.leases[m].abandon()
		}
	}
	o.unaffected = slices.DeleteFunc(o.unaffected, affects)
}

func (o *outage) String() string { return strings.Join(o.causes, " and ") }

// checkMembers checks the service of the unaffected members, and the verdicts of the others.
func (o *outage) checkMembers() {
	var checks sync.WaitGroup
	for _, m := range o.gateways() {
		switch {
		case slices.Contains(o.unaffected, m) || !m.Running():
		case m.hasSlowDisk():
			checks.Go(func() { o.checkStatusOfSlowMember(m) })
		default:
			checks.Go(func() { o.checkVerdicts(m) })
		}
	}
	o.checkUnaffectedServe()
	checks.Wait()
}

func (o *outage) checkUnaffectedServe() {
	var checks sync.WaitGroup
	began, what := o.Now(), "the majority serves during "+o.String()
	for _, m := range o.unaffected {
		checks.Go(func() {
			o.mustServe(m, failoverTimeout, what)
			o.checkLeaseSurvived(o.leases[m], o.String())
		})
	}
	checks.Wait()
	o.Note("after %v: %s", o.Now()-began, what)
}

// mustServe fails the round unless every kind of request succeeds at the member within the timeout.
// With a timeout of 0, each must succeed at the first attempt.
func (o *outage) mustServe(m *member, timeout time.Duration, what string) {
	if err := o.servesEveryKind(m, o.shards, timeout); err != nil {
		o.failAfter(timeout, what, err)
	}
}
