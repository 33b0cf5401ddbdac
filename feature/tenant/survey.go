package tenant

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// serveTimeout limits how long a status report waits for a tenant member to start serving.
	// hostTimeout limits a request to another host.
	serveTimeout = 2 * time.Second
	hostTimeout  = 3 * time.Second
	factsTimeout = time.Second
)

// membersServer serves the requests of other hosts.
type membersServer struct {
	kvdpb.UnimplementedSeatsServer
	supervisor *supervisor
	door       *Door
}

// Report implements kvdpb.SeatsServer.
func (s *membersServer) Report(ctx context.Context, req *kvdpb.SeatsReportRequest) (*kvdpb.SeatsReportResponse, error) {
	return s.supervisor.report(ctx, req), nil
}

func (k *supervisor) report(ctx context.Context, req *kvdpb.SeatsReportRequest) *kvdpb.SeatsReportResponse {
	ctx, cancel := context.WithTimeout(ctx, serveTimeout)
	defer cancel()
	if req.Newest {
		_ = k.catchUp(ctx) // on failure, the report uses the local view
	}
	tenantMembers := k.all()
	if len(req.Numbers) > 0 {
		tenantMembers = k.some(req.Numbers)
	}
	k.hosts.learn(req.Sender)
	resp := &kvdpb.SeatsReportResponse{Host: k.cfg.facts()}
	if req.CheckCertificates {
		resp.CertificateWarnings = k.cfg.serverCertificateWarnings(req.Numbers, time.Now())
		resp.UncoveredHosts = k.cfg.uncoveredHosts(k.cfg.HostCluster.View().Tenant, req.Numbers)
	}
	if req.Records {
		for _, t := range k.cfg.HostCluster.View().Tenants() {
			resp.Records = append(resp.Records, &kvdpb.Tenant{Number: t.Number, Seats: t.Seats})
		}
	}
	resp.PortWarnings = k.portWarnings(req.Numbers)
	for _, l := range tenantMembers {
		if req.Newest {
			l.awaitSettled(ctx)
		}
		resp.Seats = append(resp.Seats, l.report(req.Brief))
		if r, _, _ := l.state(); r != nil && r.Copying() {
			resp.Copying = append(resp.Copying, l.record.Load().Number)
		}
	}
	return resp
}

// portWarnings returns an error text for each of the given tenants whose dedicated port could not
// be opened on this host. It covers only tenants that have no member here, whose clients this host
// just forwards.
func (k *supervisor) portWarnings(numbers []uint32) map[uint32]string {
	warnings, v := map[uint32]string{}, k.cfg.HostCluster.View()
	for _, number := range numbers {
		t := v.Tenant(number)
		if t.GetState() != kvdpb.Tenant_SERVING || k.cfg.Flags.Tenants.Port(t.GetPort()) == 0 || k.tenantMember(number) != nil {
			continue // flagProblems reports a port range that is too small
		}
		if err := k.ports.failure(t); err != nil {
			warnings[number] = err.Error()
		}
	}
	return warnings
}

// some returns this host's members of the given tenants.
func (k *supervisor) some(numbers []uint32) (tenantMembers []*localMember) {
	for _, number := range numbers {
		if l := k.tenantMember(number); l != nil {
			tenantMembers = append(tenantMembers, l)
		}
	}
	return tenantMembers
}

// awaitSettled waits until this member of a serving tenant has applied the tenant's record and
// caught up. It also returns if the member has failed or ctx ends.
func (l *localMember) awaitSettled(ctx context.Context) {
	for l.record.Load().State == kvdpb.Tenant_SERVING {
		r, changed, failure := l.state()
		if r != nil {
			_ = r.Follow(ctx) // ignore the error: localMember.serve retries
			select {
			case <-r.CaughtUp():
			case <-ctx.Done():
			}
		}
		if r != nil || failure != nil {
			return
		}
		l.prioritize()
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (l *localMember) report(brief bool) *kvdpb.SeatReport {
	t := l.record.Load()
	report := &kvdpb.SeatReport{Number: t.Number, MemberId: l.member, Lacks: "it is starting"}
	report.Restoring = l.restoring.Load() && !l.upload.stalled()
	report.Connections, report.Refused = l.clientConns.count()
	r, _, failure := l.state()
	if r != nil {
		report.Serving, report.Lacks, failure = true, "", l.k.ports.failure(t)
		r.Report(report, brief)
	}
	if failure != nil {
		report.Failure, report.Lacks = failure.Error(), ""
	}
	if !brief {
		report.ClientUrls = l.k.cfg.Flags.TenantURLs(t.Name, t.Port)
	}
	return report
}

// survey collects reports about the tenants from all hosts.
type survey struct {
	cfg        *Config
	supervisor *supervisor
}

// hostReports holds what the hosts have reported.
type hostReports struct {
	// tenantMembers holds the tenant members' reports, by member ID.
	tenantMembers map[uint64]*kvdpb.SeatReport
	hosts         []*kvdpb.HostFacts
	// warnings holds one warning about a certificate or a port per tenant number.
	warnings map[uint32]string
	// copying holds the numbers of the tenants whose data is being copied, with recent progress.
	copying map[uint32]bool
	// uncovered holds the names that server certificates lack, by tenant number.
	uncovered map[uint32]coverageGap
}

// query collects the reports of all hosts that respond.
func (s *survey) query(ctx context.Context, req *kvdpb.SeatsReportRequest) hostReports {
	all := hostReports{
		tenantMembers: map[uint64]*kvdpb.SeatReport{}, warnings: map[uint32]string{}, copying: map[uint32]bool{}, uncovered: map[uint32]coverageGap{},
	}
	v := s.cfg.HostCluster.View()
	req.Sender = s.cfg.facts()
	var mu sync.Mutex
	s.each(ctx, v.Everybody(), func(ctx context.Context, host uint64, other kvdpb.SeatsClient) {
		var resp *kvdpb.SeatsReportResponse
		if other == nil {
			resp = s.supervisor.report(ctx, req)
		} else {
			resp, _ = other.Report(ctx, req)
		}
		s.supervisor.hosts.learn(resp.GetHost())
		mu.Lock()
		defer mu.Unlock()
		for _, r := range resp.GetSeats() {
			all.tenantMembers[r.MemberId] = r
		}
		if resp.GetHost() != nil && v.Member(host) != nil {
			all.hosts = append(all.hosts, resp.Host)
		}
		for _, number := range resp.GetCopying() {
			all.copying[number] = true
		}
		for number, name := range resp.GetUncoveredHosts() {
			gap := all.uncovered[number]
			all.uncovered[number] = coverageGap{max(gap.host, name), append(gap.members, safety.Name(v, host))}
		}
		for _, warnings := range []map[uint32]string{resp.GetCertificateWarnings(), resp.GetPortWarnings()} {
			for number, warning := range warnings {
				all.warnings[number] = max(all.warnings[number], "on "+safety.Name(v, host)+", "+warning)
			}
		}
	})
	return all
}

// Sizes returns the size of each tenant's data in bytes, by tenant number.
func (t *Tenants) Sizes(ctx context.Context) map[uint32]int64 {
	sizes := map[uint32]int64{}
	for _, r := range t.survey.query(ctx, &kvdpb.SeatsReportRequest{}).tenantMembers {
		sizes[r.Number] = max(sizes[r.Number], r.Bytes)
	}
	return sizes
}

// facts queries each host's tenant flags and wall clock, without reports on its tenant members. It
// uses a short timeout, so that a frozen host does not delay it for long.
func (s *survey) facts(ctx context.Context) []*kvdpb.HostFacts {
	ctx, cancel := context.WithTimeout(ctx, factsTimeout)
	defer cancel()
	return s.query(ctx, &kvdpb.SeatsReportRequest{Numbers: []uint32{0}, Brief: true}).hosts // no tenant has the number 0
}

// each calls ask concurrently for each connected host. other is nil for this host.
func (s *survey) each(ctx context.Context, hosts []uint64, query func(ctx context.Context, host uint64, other kvdpb.SeatsClient)) {
	ctx, cancel := context.WithTimeout(ctx, hostTimeout)
	defer cancel()
	var querying sync.WaitGroup
	for _, host := range hosts {
		if other, err := s.cfg.client(host); err == nil && s.cfg.Alive(host) {
			querying.Go(func() { query(ctx, host, other) })
		}
	}
	querying.Wait()
}

// client returns a client for another host, or nil for this host.
func (c *Config) client(host uint64) (kvdpb.SeatsClient, error) {
	if host == c.Host {
		return nil, nil
	}
	conn, err := c.Conn(host)
	if err != nil {
		return nil, err
	}
	return kvdpb.NewSeatsClient(conn), nil
}
