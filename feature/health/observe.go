package health

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// fullCheckEvery is the interval of the checks that include the tenants' Raft groups and the
	// capacity. They are rare, because querying a tenant's groups wakes the tenant.
	fullCheckEvery = 20 * time.Second
	// quickCheckEvery is the interval of the other checks. It is multiplied for each further
	// quickCheckSize shards and tenants, so that checks take a constant share of the CPU.
	quickCheckEvery = 3 * time.Second
	quickCheckSize  = 200
	// memberCheckSize is the cost of checking a member, in shards.
	memberCheckSize = 16
	// earlyCheckShare limits the checks that come early to this many per interval.
	earlyCheckShare = 3
)

func checkInterval(v *clusterstate.View) time.Duration {
	size := len(v.Map.Live()) + len(v.Tenants()) + memberCheckSize*len(v.Members)
	return min(quickCheckEvery*time.Duration(1+size/quickCheckSize), fullCheckEvery)
}

// observe periodically computes the host cluster's status on one member. The results go to the
// event log and to the metrics, so that a scrape need not query the whole cluster. A check comes
// early if a change awaits its confirmation, or if an operator has just requested the status.
func (h *Health) observe(ctx context.Context) {
	o := &observer{h: h, lastFull: time.Now()}
	o.outage.begin(h)
	for first := true; ; first = false {
		// The first check is immediate only if it may have to report an outage.
		if !first || o.outage.open {
			o.check(ctx)
		}
		interval := checkInterval(h.c.Placement.View())
		if !timeutil.Sleep(ctx, interval/earlyCheckShare) {
			return
		}
		if o.unconfirmed {
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-h.Condition.requested:
			o.idle = false
		case <-time.After(interval - interval/earlyCheckShare):
		}
	}
}

// observer is the state of Health.observe.
type observer struct {
	h        *Health
	outage   outage
	lastFull time.Time
	// unconfirmed is set if the last check has found a change that the next one must confirm.
	// repeatFull is set if only a full check can do that.
	unconfirmed, repeatFull bool
	// shortage is the problem NOTHING_TO_SPARE of the last full check, if the cluster has tenants.
	// A quick check cannot tell whether it has ended.
	shortage *kvdpb.Problem
	// idle is set if the last check has found neither new requests of clients nor a failing route.
	// requests is the number of those requests.
	idle     bool
	requests uint64
}

func (o *observer) check(ctx context.Context) {
	h := o.h
	leads, records := h.c.Placement.Serving(), h.mayRecordProblems()
	if !leads {
		h.capacity.Store(nil)
	}
	if !records && !o.outage.open {
		o.forget()
		return
	}
	due := time.Since(o.lastFull) >= fullCheckEvery
	full := leads && (due || o.repeatFull)
	s, err := h.hostStatusOf(ctx, &kvdpb.StatusRequest{}, scope{background: true, quick: !full, idle: o.idle})
	if err != nil {
		return
	}
	o.noteActivity(s)
	o.outage.decide(h, s)
	if !records || recorder(s, h.c.Placement.Members()) != h.c.Member {
		o.forget()
		return
	}
	at := slices.IndexFunc(s.Problems, func(p *kvdpb.Problem) bool { return p.Kind == kvdpb.Problem_NOTHING_TO_SPARE })
	shortageChanged := full && (at >= 0) != (o.shortage != nil)
	switch {
	case full:
		o.lastFull, o.shortage = time.Now(), nil
		if at >= 0 && len(h.c.Placement.View().Tenants()) > 0 {
			o.shortage = s.Problems[at]
		}
		if s.Capacity != nil { // the last result stays while a member does not respond
			h.capacity.Store(s.Capacity)
		}
	case at < 0 && o.shortage != nil:
		s.Problems = append(s.Problems, o.shortage)
	}
	o.unconfirmed = h.c.Events.RecordProblems(s)
	o.repeatFull = due && shortageChanged && o.unconfirmed
}

// forget discards what this member has observed, because another member records the problems.
func (o *observer) forget() {
	o.unconfirmed, o.repeatFull, o.idle, o.shortage = false, false, false, nil
	o.h.c.Events.ForgetProblems()
}

// noteActivity decides whether the next check tries the routes. An idle cluster would otherwise
// never stop renewing its read leases.
func (o *observer) noteActivity(s *kvdpb.StatusResponse) {
	var requests uint64
	for _, m := range s.Members {
		requests += m.Report.GetWork().GetRequests()
	}
	failing := slices.ContainsFunc(s.Problems, func(p *kvdpb.Problem) bool { return p.Kind == kvdpb.Problem_ROUTE_FAILING })
	o.idle, o.requests = requests == o.requests && !failing && !o.unconfirmed, requests
}

// mayRecordProblems reports whether a status could show that this member is the recorder. It keeps
// the many non-voters of a large cluster from all computing one.
func (h *Health) mayRecordProblems() bool {
	if leader := h.c.Placement.SequencerMember(); leader != 0 {
		return leader == h.c.Member
	}
	return h.c.Placement.View().Member(h.c.Member).GetVotes() || !slices.ContainsFunc(h.c.Placement.Members(), func(m *kvdpb.Member) bool {
		return m.Id != h.c.Member && (m.Votes || m.Id < h.c.Member) && h.c.Alive(m.Id)
	})
}

// recorder returns the member that records the problems of a status: the leader, and without a
// leader the connected member with the lowest ID. Non-voters and impaired voters come last, because
// they may never learn that the leader is gone.
func recorder(s *kvdpb.StatusResponse, members []*kvdpb.Member) (chosen uint64) {
	if s.LeaderMemberId != 0 {
		return s.LeaderMemberId
	}
	rank := func(id uint64) int {
		switch {
		case !slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return m.Id == id && m.Votes }):
			return 2
		case slices.ContainsFunc(s.Problems, func(p *kvdpb.Problem) bool { return p.MemberId == id && slices.Contains(impairing, p.Kind) }):
			return 1
		}
		return 0
	}
	for _, m := range s.Members {
		if m.Up && (chosen == 0 || cmp.Or(cmp.Compare(rank(m.MemberId), rank(chosen)), cmp.Compare(m.MemberId, chosen)) < 0) {
			chosen = m.MemberId
		}
	}
	return chosen
}

// impairing lists the problems with which a member's Raft replicas may stand still.
var impairing = []kvdpb.Problem_Kind{
	kvdpb.Problem_DISK_SLOW, kvdpb.Problem_DISK_NEARLY_FULL, kvdpb.Problem_MEMBER_SILENT, kvdpb.Problem_MEMBER_NOT_READY,
}

// outage detects that all members were down. No member could record that at the time, so the first
// leader afterwards does: it finds that no running member has served under an earlier leader.
type outage struct {
	// open is set while this member may have to record an outage.
	open  bool
	epoch uint64
	ended time.Time
}

// begin is called when this member begins to serve clients.
func (o *outage) begin(h *Health) {
	leader := h.c.Placement.View().Ownership
	h.Condition.firstEpoch.Store(leader.Epoch)
	*o = outage{open: !h.c.Fresh && leader.Member == h.c.Member && leader.Epoch > 1, epoch: leader.Epoch, ended: time.Now()}
}

func (o *outage) decide(h *Health, s *kvdpb.StatusResponse) {
	if !o.open {
		return
	}
	silent, uptime := false, int64(0)
	for _, m := range s.Members {
		switch r := m.Report; {
		case !m.Up:
		case r == nil:
			silent = true
		case r.GetFirstEpoch() != 0 && r.GetFirstEpoch() < o.epoch:
			o.open = false
			return
		default:
			uptime = max(uptime, r.UptimeSeconds+1)
		}
	}
	o.open = silent
	if !silent {
		h.c.Events.RecordOutage(h.c.LastWrite, time.Now().Add(-time.Duration(uptime)*time.Second), o.ended)
	}
}
