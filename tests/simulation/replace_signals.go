package simulation

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// catchUpSignal is one way in which a tool for etcd learns that a member has the cluster's data. On
// etcd, each signal is sufficient by itself. Exactly one of the two functions is set.
type catchUpSignal struct {
	name string
	// check succeeds once the member has caught up.
	check func(context.Context, *member) error
	// position returns a growing number. A member has caught up once it has reached a recent
	// position of the other members.
	position func(context.Context, *member) (int64, error)
}

func (s catchUpSignal) String() string { return s.name }

var catchUpSignals = []catchUpSignal{
	{name: "/health", check: func(ctx context.Context, m *member) error { return m.probe(ctx, "/health") }},
	{name: "/readyz", check: func(ctx context.Context, m *member) error { return m.probe(ctx, "/readyz") }},
	{name: "endpoint health", check: func(ctx context.Context, m *member) error {
		_, err := m.cli.Get(ctx, "health")
		return err
	}},
	statusSignal("revision", func(s *pb.StatusResponse) int64 { return s.GetHeader().GetRevision() }),
	statusSignal("Raft index", func(s *pb.StatusResponse) int64 { return int64(s.GetRaftIndex()) }),
	metricSignal("etcd_debugging_mvcc_current_revision"),
	metricSignal("etcd_server_proposals_applied_total"),
}

func statusSignal(name string, field func(*pb.StatusResponse) int64) catchUpSignal {
	return catchUpSignal{name: name, position: func(ctx context.Context, m *member) (int64, error) {
		status, err := m.maintenance().Status(ctx, &pb.StatusRequest{})
		return field(status), err
	}}
}

func metricSignal(name string) catchUpSignal {
	return catchUpSignal{name: name, position: func(ctx context.Context, m *member) (int64, error) {
		value, err := m.metric(ctx, name)
		return int64(value), err
	}}
}

// caughtUp returns an error unless the signal shows that m has caught up with the reference member.
func (s catchUpSignal) caughtUp(ctx context.Context, m, reference *member) error {
	if s.check != nil {
		return s.check(ctx, m)
	}
	want, err := s.position(ctx, reference)
	if err != nil {
		return err
	}
	got, err := s.position(ctx, m)
	if err == nil && got < want {
		err = fmt.Errorf("%s is at %d, and %s at %d", m.Name, got, reference.Name, want)
	}
	return err
}
