package poll

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Reports serves this member's report, and requests the reports of the other members. Set all
// fields before other members can call. It is then safe for concurrent use.
type Reports struct {
	kvdpb.UnimplementedReportsServer
	// Self is the ID of the local member.
	Self  uint64
	Alive func(member uint64) bool
	// Conn returns a connection for large responses, and Calls one for small calls.
	Conn  func(member uint64) (grpc.ClientConnInterface, error)
	Calls func(member uint64) grpc.ClientConnInterface
	// OldCalls reports whether a member may lack the service Reports. A request must then select
	// exactly one section.
	OldCalls func() bool

	// These functions produce the sections of this member's report. Fitness and CPUShare must not
	// wait for the disk.
	Fitness   func(context.Context) *kvdpb.FitnessResponse
	CPUShare  func() float64
	Load      func(context.Context, *kvdpb.LoadRequest) (*kvdpb.LoadReport, error)
	Condition func(context.Context, *kvdpb.ReportRequest) (*kvdpb.MemberReport, error)
}

// Register registers the services with the servers of Conn and Calls.
func (r *Reports) Register(conn, calls grpc.ServiceRegistrar) {
	kvdpb.RegisterReportsServer(conn, r)
	kvdpb.RegisterReportsServer(calls, r)
	r.registerOldCalls(conn, calls)
}

// Report implements kvdpb.ReportsServer.
func (r *Reports) Report(ctx context.Context, req *kvdpb.SectionsRequest) (s *kvdpb.Sections, err error) {
	s = &kvdpb.Sections{}
	if req.Fitness {
		s.Fitness = r.Fitness(ctx)
	}
	if req.CpuShare {
		s.CpuShare = r.CPUShare()
	}
	if req.Load != nil {
		s.Load, err = r.Load(ctx, req.Load)
	}
	if req.Condition != nil && err == nil {
		s.Condition, err = r.Condition(ctx, req.Condition)
	}
	return s, err
}

// Request requests sections of another member's report. They are invalid if there is an error.
func (r *Reports) Request(ctx context.Context, member uint64, req *kvdpb.SectionsRequest) (*kvdpb.Sections, error) {
	conn, err := r.connFor(member, req)
	if err != nil {
		return nil, err
	}
	return r.client(conn).Report(ctx, req)
}

// Received is a report with the time of its arrival.
type Received struct {
	*kvdpb.Sections
	At time.Time
}

// All requests sections from the members concurrently. It returns the reports that have arrived
// when the timeout or ctx ends, by member ID, and the members that did not respond.
func (r *Reports) All(
	ctx context.Context, members []*kvdpb.Member, req *kvdpb.SectionsRequest, timeout time.Duration,
) (map[uint64]Received, []*kvdpb.SilentMember) {
	peers := Members[kvdpb.ReportsClient]{
		Self: r.Self, Alive: r.Alive, Client: r.client, Timeout: timeout,
		Conn: func(member uint64) (grpc.ClientConnInterface, error) { return r.connFor(member, req) },
	}
	reports := map[uint64]Received{}
	silent, _ := All(ctx, members, func(member uint64) (Received, error) {
		s, err := Query(ctx, peers, member, req, r.Report, kvdpb.ReportsClient.Report)
		return Received{s, time.Now()}, err
	}, func(m *kvdpb.Member, report Received) { reports[m.Id] = report })
	return reports, silent
}

// connFor keeps large and slow sections off the connection for small calls, which carries the
// clients' requests and serves only a few calls at a time.
func (r *Reports) connFor(member uint64, req *kvdpb.SectionsRequest) (grpc.ClientConnInterface, error) {
	if req.Load != nil || req.Condition != nil {
		return r.Conn(member)
	}
	return r.Calls(member), nil
}

func (r *Reports) client(conn grpc.ClientConnInterface) kvdpb.ReportsClient {
	if r.OldCalls() {
		return oldClient{conn}
	}
	return kvdpb.NewReportsClient(conn)
}
