package tenant

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// quorumWait is how many election timeouts a tenant member waits for a leader before it admits
	// the administrator, if enough of its hosts are running.
	quorumWait = 10
	// seatsEvery is the number of ticks between two searches for newer tenant members.
	seatsEvery = 3
)

// StartWithoutQuorum opens the tenant members that have data on a host that cannot catch up with
// the host cluster. They take part in Raft, and the host cluster's root user can save them. The
// host's records may be outdated, so until Start is called, it creates and deletes no tenant
// member, changes no membership and admits no other client.
func (t *Tenants) StartWithoutQuorum() {
	k := t.supervisor
	stored, err := Stored(k.cfg.Dir)
	if err != nil {
		k.cfg.Logger.Warn("cannot open the tenants without quorum", zap.Error(err))
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.named = map[string]*kvdpb.Tenant{}
	for _, record := range k.cfg.HostCluster.View().Tenants() {
		if record.State == kvdpb.Tenant_SERVING {
			k.mu.named[record.Name] = record
		}
		if member, _ := clusterstate.TenantMemberOn(record, k.cfg.Host); member != 0 && member == stored[record.Number] {
			k.addLocked(record, member)
		}
	}
	k.runOnce.Do(func() { k.tasks.Go(k.run) })
}

// withoutQuorum returns the tenant member if it is open, but cannot serve for lack of quorum in the
// host cluster or in the tenant. Otherwise it returns nil.
func (l *localMember) withoutQuorum() *run {
	r := l.unjoined.Load()
	if r == nil || !l.k.isStarted() {
		return r
	}
	waited := time.Since(r.opened) > quorumWait*l.k.cfg.Flags.ElectionTimeout
	if r.Placement().SequencerMember() == 0 && !r.fresh() && (waited || !l.hostsHaveQuorum()) {
		return r
	}
	return nil
}

// fresh reports whether the tenant member has never received its tenant's state.
func (r *run) fresh() bool { return !r.Placement().View().Initialized() }

// hostsHaveQuorum reports whether a majority of the tenant's hosts is connected.
func (l *localMember) hostsHaveQuorum() bool {
	t, alive := l.newestRecord(), 0
	for _, s := range clusterstate.TenantMembers(t) {
		if l.k.cfg.Alive(s.Host) {
			alive++
		}
	}
	return replication.IsQuorum(alive, memberCount(t))
}

// newestRecord returns the tenant's record, with the members that other hosts have reported if this
// host has missed them. The list of members only grows, and a member never changes its host.
func (l *localMember) newestRecord() *kvdpb.Tenant {
	t := l.record.Load()
	if newer := l.newer.Load(); len(newer.GetSeats()) > len(t.Seats) {
		return newer
	}
	return t
}

// seekSeats asks the other hosts for tenant members that this host has missed. A tenant may have a
// quorum only with those members, while the host cluster has none.
func (k *supervisor) seekSeats() {
	ctx, cancel := context.WithTimeout(k.ctx, factsTimeout)
	defer cancel()
	var hosts []uint64
	for _, m := range k.cfg.Hosts() {
		hosts = append(hosts, m.Id)
	}
	req := &kvdpb.SeatsReportRequest{Numbers: []uint32{0}, Brief: true, Records: true} // no tenant has the number 0
	(&survey{cfg: k.cfg}).each(ctx, hosts, func(ctx context.Context, _ uint64, other kvdpb.SeatsClient) {
		if other == nil {
			return
		}
		resp, _ := other.Report(ctx, req) // a later search retries
		for _, theirs := range resp.GetRecords() {
			if l := k.tenantMember(theirs.Number); l != nil && len(theirs.Seats) > len(l.newestRecord().Seats) {
				newer := proto.CloneOf(l.record.Load())
				newer.Seats = theirs.Seats
				l.newer.Store(newer)
			}
		}
	})
}

// NotServing names the tenants that should serve, but do not. A tenant counts as failed, with the
// reason, if one of its members has failed.
func (t *Tenants) NotServing(ctx context.Context) (starting, failed []string) {
	all, _ := t.survey.list(ctx, func(t *kvdpb.Tenant) bool { return t.State == kvdpb.Tenant_SERVING }, true)
	led := func(r *kvdpb.SeatReport) bool { return r.GetServing() && r.Leader != 0 }
	ready := func(r *kvdpb.SeatReport) bool { return led(r) && r.Lacks == "" }
	pending := func(s *kvdpb.SeatStatus) bool {
		return s.State == kvdpb.Seat_SEATED && s.Report != nil && s.Report.Failure == "" && !led(s.Report)
	}
	for _, d := range all {
		broken := slices.IndexFunc(d.Seats, func(s *kvdpb.SeatStatus) bool { return s.Report.GetFailure() != "" })
		switch {
		case anyReport(d.Seats, ready), anyReport(d.Seats, led) && !slices.ContainsFunc(d.Seats, pending):
		case broken >= 0:
			failed = append(failed, fmt.Sprintf("%s (on %s: %s)", d.Tenant.Name, d.Seats[broken].HostName, d.Seats[broken].Report.Failure))
		default:
			starting = append(starting, d.Tenant.Name)
		}
	}
	return starting, failed
}
