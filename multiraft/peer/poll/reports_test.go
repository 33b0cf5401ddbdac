package poll

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft/peer/peercall"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// link returns member 1's connection to member 2, and the server at its other end.
func link(t *testing.T) (grpc.ClientConnInterface, *peercall.Endpoint) {
	var one, two *peercall.Endpoint
	one = peercall.New(func(_ uint64, frame []byte) error { return two.Handle(1, frame) })
	two = peercall.New(func(_ uint64, frame []byte) error { return one.Handle(2, frame) })
	t.Cleanup(one.Close)
	t.Cleanup(two.Close)
	return one.To(2), two
}

type loadsServer struct {
	kvdpb.UnimplementedLoadsServer
}

func (loadsServer) Report(_ context.Context, req *kvdpb.LoadRequest) (*kvdpb.LoadReport, error) {
	return &kvdpb.LoadReport{DiskBytes: req.MaxBytes}, nil
}

// newReports returns the Reports of member 1, which also serves the calls to member 2. Member 3 is
// down. If old is set, member 2 has only the old calls.
func newReports(t *testing.T, old bool) *Reports {
	conn, connServer := link(t)
	calls, callsServer := link(t)
	r := &Reports{
		Self: 1, Alive: func(member uint64) bool { return member != 3 }, OldCalls: func() bool { return old },
		Conn:     func(uint64) (grpc.ClientConnInterface, error) { return conn, nil },
		Calls:    func(uint64) grpc.ClientConnInterface { return calls },
		Fitness:  func(context.Context) *kvdpb.FitnessResponse { return &kvdpb.FitnessResponse{} },
		CPUShare: func() float64 { return 0.5 },
		Load:     loadsServer{}.Report,
		Condition: func(_ context.Context, req *kvdpb.ReportRequest) (*kvdpb.MemberReport, error) {
			return &kvdpb.MemberReport{DamagedReplicas: req.Busiest}, nil
		},
	}
	if old {
		r.registerOldCalls(connServer, callsServer)
		kvdpb.RegisterLoadsServer(connServer, loadsServer{})
	} else {
		r.Register(connServer, callsServer)
	}
	return r
}

func TestOldAndNewCallsReturnOnlyTheSelectedSection(t *testing.T) {
	for req, want := range map[*kvdpb.SectionsRequest]*kvdpb.Sections{
		{Fitness: true}:                               {Fitness: &kvdpb.FitnessResponse{}},
		{CpuShare: true}:                              {CpuShare: 0.5},
		{Load: &kvdpb.LoadRequest{}}:                  {Load: &kvdpb.LoadReport{}},
		{Load: &kvdpb.LoadRequest{MaxBytes: 7}}:       {Load: &kvdpb.LoadReport{DiskBytes: 7}},
		{Condition: &kvdpb.ReportRequest{Busiest: 3}}: {Condition: &kvdpb.MemberReport{DamagedReplicas: 3}},
	} {
		for _, old := range []bool{false, true} {
			reports, silent := newReports(t, old).All(t.Context(), []*kvdpb.Member{{Id: 1}, {Id: 2}, {Id: 3}}, req, time.Minute)
			require.Len(t, reports, 2)
			for member, got := range reports {
				require.True(t, proto.Equal(want, got.Sections), "member %d, old calls %t: %v", member, old, got)
			}
			require.Len(t, silent, 1)
			require.Equal(t, errDown.Error(), silent[0].Why)
		}
	}
}

func TestFitnessDoesNotWaitForReportsThatHang(t *testing.T) {
	for _, old := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newReports(t, old)
			r.Condition = func(ctx context.Context, _ *kvdpb.ReportRequest) (*kvdpb.MemberReport, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			for range 100 { // more calls than a connection serves at a time
				go r.Request(t.Context(), 2, &kvdpb.SectionsRequest{Condition: &kvdpb.ReportRequest{}})
			}
			synctest.Wait()
			s, err := r.Request(t.Context(), 2, &kvdpb.SectionsRequest{Fitness: true})
			require.NoError(t, err)
			require.NotNil(t, s.Fitness)
		})
	}
}
