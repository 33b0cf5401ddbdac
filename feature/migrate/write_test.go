package migrate

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// fake simulates the rest of a member. It holds the placement state and records the writes to
// shards.
type fake struct {
	state *clusterstate.State
	// steps records the operations in order. fails is called before each operation to inject
	// errors.
	steps []string
	fails func(step string) error
	// proposed is the last command.
	proposed *kvdpb.PlacementCommand
}

func newFake(t *testing.T) *fake {
	f := &fake{state: clusterstate.NewState(), fails: func(string) error { return nil }}
	for _, c := range []any{testutil.InitCluster(t, clusterstate.FirstShards, 1), &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1},
		&kvdpb.PlacementServing{Epoch: 1, WindowEnd: 2}, &kvdpb.RaiseLevel{Level: uint32(version.Settled), Members: []uint64{1}}} {
		_, err := f.Update(t.Context(), clusterstate.Command(c))
		require.NoError(t, err)
	}
	f.steps = nil
	return f
}

func (f *fake) step(name string) error {
	if err := f.fails(name); err != nil {
		return err
	}
	f.steps = append(f.steps, name)
	return nil
}

func (f *fake) Update(_ context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error) {
	if cmd.GetStandby().GetAdvance() != nil {
		if err := f.step("advance"); err != nil {
			return nil, err
		}
	}
	cmd.Epoch, f.proposed = 1, cmd
	res := f.state.Apply(cmd)
	if res.Rejection != kvdpb.PlacementResult_NONE {
		return res, &placement.RejectedError{Rejection: res.Rejection, Reason: res.Reason}
	}
	return res, nil
}

func (f *fake) Barrier(context.Context) error { return nil }
func (f *fake) View() *clusterstate.View      { return f.state.View(nil, 1) }

func (f *fake) WriteHistory(_ context.Context, h *router.History) (int64, error) {
	if h.Auth != f.state.Auth.Version() {
		return 0, ownership.ErrOldAuth
	}
	return 0, f.step("write")
}

func (f *fake) service() *Standby {
	return NewStandby(Config{Placement: f, Router: f, CaughtUp: func(context.Context) {}, CheckSpace: func(context.Context, int) error { return nil },
		Admission: &admission.Control{}, AdmitUsers: func(*kvdpb.AuthState) error { return nil }, Logger: zap.NewNop(),
		CheckAuthDisable: func() error { return nil },
		StreamRange: func(_ context.Context, _ *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
			return send(&pb.RangeResponse{})
		},
		Take: func(_ context.Context, _, ttl int64, auth uint64) error {
			switch {
			case auth != f.state.Auth.Version():
				return ownership.ErrOldAuth
			case ttl == 0:
				return f.step("end lease")
			}
			return f.step("grant lease")
		}})
}

// call is a fake Write stream whose messages have all arrived.
type call struct {
	grpc.ServerStream
	ctx     context.Context
	parts   []*kvdpb.StandbyWrite
	reached []int64
}

func (c *call) Context() context.Context { return c.ctx }

func (c *call) Recv() (*kvdpb.StandbyWrite, error) {
	m := &kvdpb.StandbyWrite{}
	return m, c.RecvMsg(m)
}

func (c *call) RecvMsg(m any) error {
	if len(c.parts) == 0 {
		return io.EOF
	}
	part := c.parts[0]
	c.parts = c.parts[1:]
	return transfer(part, m)
}

// transfer passes a message through its encoding, as gRPC does.
func transfer(from proto.Message, to any) error {
	b, err := proto.Marshal(from)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, to.(proto.Message))
}

func (c *call) Send(s *kvdpb.StandbyStatus) error {
	c.reached = append(c.reached, s.Reached)
	return nil
}

func at(revisions ...int64) (events []*kvdpb.HistoryEvent) {
	for i, r := range revisions {
		events = append(events, &kvdpb.HistoryEvent{Revision: r, Sub: int64(i), Key: []byte("k")})
	}
	return events
}

// For each batch of changes, the standby grants leases, writes events, advances the revision and
// revokes leases, in that order. Temporary failures are retried.
func TestStandbyWritesLeasesAndEventsBeforeAdvancingItsRevision(t *testing.T) {
	f := newFake(t)
	s := f.service()
	now, err := s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5})
	require.NoError(t, err)
	failures := 0
	f.fails = func(string) error {
		if failures++; failures%2 == 1 {
			return status.Error(codes.Unavailable, "for a moment")
		}
		return nil
	}
	c := &call{ctx: t.Context(), parts: []*kvdpb.StandbyWrite{
		{Session: now.Standby.Session, After: 1, Events: at(2, 3, 3, 4), Upto: 3, Leases: []*kvdpb.StandbyLease{{Id: 1}, {Id: 2, Ttl: 5}}},
	}}
	require.NoError(t, s.Write(c))
	require.Equal(t, []int64{3}, c.reached, "revision 4 is not whole")
	require.Equal(t, []string{"grant lease", "write", "advance", "end lease"}, f.steps)

	// When events are resent, those that the standby already has are skipped.
	f.steps = nil
	c = &call{ctx: t.Context(), parts: []*kvdpb.StandbyWrite{{Session: 1, After: 1, Events: at(2, 3), Upto: 3}, {Session: 1, Events: at(4), Upto: 9}}}
	require.NoError(t, s.Write(c))
	require.EqualValues(t, 9, c.reached[len(c.reached)-1])
	require.Equal(t, []string{"write", "advance"}, f.steps)
}

func TestStandbyWriteRejectsInvalidMessages(t *testing.T) {
	require.Equal(t, codes.FailedPrecondition, status.Code(newFake(t).service().Write(&call{ctx: t.Context(), parts: []*kvdpb.StandbyWrite{{Session: 1}}})))
	begin := func() (*fake, *Standby) {
		f := newFake(t)
		s := f.service()
		_, err := s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5})
		require.NoError(t, err)
		return f, s
	}
	for name, c := range map[string]struct {
		code  codes.Code
		parts []*kvdpb.StandbyWrite
	}{
		"another session":    {codes.Aborted, []*kvdpb.StandbyWrite{{Session: 2}}},
		"a gap":              {codes.OutOfRange, []*kvdpb.StandbyWrite{{Session: 1, After: 2}}},
		"two sessions":       {codes.InvalidArgument, []*kvdpb.StandbyWrite{{Session: 1, After: 1}, {Session: 2}}},
		"late events":        {codes.InvalidArgument, []*kvdpb.StandbyWrite{{Session: 1, After: 1, Upto: 5}, {Session: 1, Events: at(5)}}},
		"backwards":          {codes.InvalidArgument, []*kvdpb.StandbyWrite{{Session: 1, After: 1, Upto: 5}, {Session: 1, Upto: 4}}},
		"the source differs": {codes.FailedPrecondition, []*kvdpb.StandbyWrite{{Session: 1, After: 1, Events: at(9), Upto: 9}}},
	} {
		f, s := begin()
		f.fails = func(step string) error {
			if name == "the source differs" && step == "write" {
				return status.Error(codes.FailedPrecondition, "it does not fit")
			}
			return nil
		}
		require.Equal(t, c.code, status.Code(s.Write(&call{ctx: t.Context(), parts: slices.Clone(c.parts)})), name)
	}
	f, s := begin()
	gone := errors.New("the client is gone")
	ctx, cancel := context.WithCancelCause(t.Context())
	f.fails = func(string) error { cancel(gone); return status.Error(codes.Unavailable, "for ever") }
	err := s.Write(&call{ctx: ctx, parts: []*kvdpb.StandbyWrite{{Session: 1, After: 1, Events: at(20), Upto: 20}}})
	require.Equal(t, codes.Canceled, status.Code(err))
}

// Open invalidates the previous session, even if opening the standby then fails.
func TestCutoverInvalidatesPreviousSessionEvenIfItFails(t *testing.T) {
	f := newFake(t)
	s := f.service()
	_, err := s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5})
	require.NoError(t, err)
	_, err = s.Open(t.Context(), &kvdpb.StandbyOpenRequest{Session: 1, Revision: 7})
	require.Equal(t, codes.Aborted, status.Code(err), "it has revision 1")
	require.EqualValues(t, 2, f.state.View(nil, 1).Standby().Session)
	_, err = s.Open(t.Context(), &kvdpb.StandbyOpenRequest{Session: 1, Revision: 1})
	require.Equal(t, codes.Aborted, status.Code(err))
	opened, err := s.Open(t.Context(), &kvdpb.StandbyOpenRequest{Session: 2, Revision: 1})
	require.NoError(t, err)
	require.Nil(t, opened.Standby)
}

func TestStandbyProgressReportsAreValidated(t *testing.T) {
	f := newFake(t)
	s := f.service()
	_, err := s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5, Name: strings.Repeat("x", maxText+1)})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	_, err = s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5})
	require.NoError(t, err)
	for _, wrong := range []*kvdpb.StandbyTellRequest{
		{Session: 1},
		{Session: 1, Progress: &kvdpb.StandbyProgress{}, Comparison: &kvdpb.StandbyComparison{}},
		{Session: 1, Progress: &kvdpb.StandbyProgress{Feeder: strings.Repeat("x", maxText+1)}},
	} {
		_, err := s.Tell(t.Context(), wrong)
		require.Equal(t, codes.InvalidArgument, status.Code(err))
	}
	_, err = s.Tell(t.Context(), &kvdpb.StandbyTellRequest{Session: 1, Progress: &kvdpb.StandbyProgress{Phase: "copying"}})
	require.NoError(t, err)
	now, err := s.Tell(t.Context(), &kvdpb.StandbyTellRequest{Comparison: &kvdpb.StandbyComparison{Keys: 3}})
	require.NoError(t, err)
	require.Equal(t, "copying", now.Standby.Progress.Phase)
	require.Positive(t, now.Standby.Progress.AtMs)
	require.EqualValues(t, 3, now.Standby.Comparison.Keys)
}

func TestStandbyAppliesCompactionsOfItsSourceCluster(t *testing.T) {
	f := newFake(t)
	s := f.service()
	_, err := s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5})
	require.NoError(t, err)
	send := func(m *kvdpb.StandbyWrite) int64 {
		m.Session, m.After = 1, 1
		require.NoError(t, s.Write(&call{ctx: t.Context(), parts: []*kvdpb.StandbyWrite{m}}))
		return f.View().CompactRevision
	}
	require.Zero(t, send(&kvdpb.StandbyWrite{Events: at(2, 3, 4), Upto: 9}))
	require.Zero(t, send(&kvdpb.StandbyWrite{Compacted: 10}), "not reached yet")
	require.EqualValues(t, 4, send(&kvdpb.StandbyWrite{Compacted: 4}))
}

func TestFullStandbyAcceptsOnlyDeletes(t *testing.T) {
	s := newFake(t).service()
	s.cfg.CheckSpace = func(context.Context, int) error { return rpctypes.ErrGRPCNoSpace }
	beginSession(t, s, 1)
	write := func(events []*kvdpb.HistoryEvent) error {
		return s.Write(&call{ctx: t.Context(), parts: []*kvdpb.StandbyWrite{{Session: 1, After: 1, Events: events, Upto: 2}}})
	}
	events := at(2)
	require.ErrorIs(t, write(events), rpctypes.ErrGRPCNoSpace)
	events[0].Deleted = true
	require.NoError(t, write(events))
}
