package events

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	defaultListed = 100
	// peerTimeout limits a request to one member.
	peerTimeout = 3 * time.Second
)

// Config configures a Node.
type Config struct {
	Member uint64
	Tenant bool
	Log    *eventlog.Log
	View   func() *clusterstate.View
	// Leader returns the leader, or 0 if this member has no contact with one.
	Leader func() uint64
	Alive  func(member uint64) bool
	// Conn returns a connection for large responses, and Calls one for small calls.
	Conn  func(member uint64) (grpc.ClientConnInterface, error)
	Calls func(member uint64) grpc.ClientConnInterface
	// Election is Raft's election timeout.
	Election time.Duration
}

// Node connects a member's event log to the other members and to clients.
type Node struct {
	kvdpb.UnimplementedEventLogsServer
	cfg    Config
	peers  poll.Members[kvdpb.EventLogsClient]
	unsent unsent
	// unconfirmed holds the changes that only the last call of RecordProblems has seen.
	unconfirmed map[problemChange]bool
}

// New returns a Node. The caller registers it as the peer service EventLogs.
func New(cfg Config) *Node {
	return &Node{cfg: cfg, peers: poll.Members[kvdpb.EventLogsClient]{
		Self: cfg.Member, Alive: cfg.Alive, Conn: cfg.Conn, Client: kvdpb.NewEventLogsClient, Timeout: peerTimeout,
	}}
}

// Feature returns the client API and the background work.
func (n *Node) Feature() feature.Feature {
	policy := feature.Policy{Cost: feature.Metered, Memory: feature.HoldsList, Waits: true, Availability: feature.OnLearners}
	f := feature.Feature{Methods: []feature.Method{feature.Unary(kvdpb.EventAdmin_List_FullMethodName, policy, n.list)}, OnQuorum: n.recordQuorum}
	f.Periodic = []feature.Loop{n.resend}
	if !n.cfg.Tenant { // the host cluster records lost hosts once for all tenants
		f.Periodic = append(f.Periodic, n.watchMembers)
	}
	return f
}

func validate(req *kvdpb.EventListRequest) error {
	if req.UntilUnixMicros != 0 && req.UntilUnixMicros < req.SinceUnixMicros {
		return status.Error(codes.InvalidArgument, "kvd: the end of the time range is before its start")
	}
	for _, kind := range req.Kinds {
		if _, known := kvdpb.ClusterEvent_Kind_name[int32(kind)]; !known {
			return status.Errorf(codes.InvalidArgument, "kvd: unknown event kind %d", kind)
		}
	}
	req.Kinds = slices.Compact(slices.Sorted(slices.Values(req.Kinds)))
	req.ProtoReflect().SetUnknown(nil) // the request is forwarded to all members
	return admission.Bound(&req.Limit, "events", defaultListed, eventlog.MaxListed)
}

func (n *Node) list(ctx context.Context, req *kvdpb.EventListRequest) (*kvdpb.EventListResponse, error) {
	if err := validate(req); err != nil {
		return nil, err
	}
	resp := n.cfg.Log.List(req)
	silent, err := poll.All(ctx, n.others(), func(member uint64) (*kvdpb.EventListResponse, error) {
		return poll.Query(ctx, n.peers, member, req, n.Read, kvdpb.EventLogsClient.Read)
	}, func(_ *kvdpb.Member, part *kvdpb.EventListResponse) {
		more := resp.More || part.More
		resp = eventlog.Select(append(resp.Events, part.Events...), req)
		resp.More = resp.More || more
	})
	if err != nil {
		return nil, err
	}
	resp.Silent = silent
	if n.cfg.Tenant && !reqctx.IsAdministrator(ctx) {
		for i, e := range resp.Events {
			resp.Events[i] = withoutHostDetails(e)
		}
	}
	return resp, nil
}

// withoutHostDetails removes the texts that can describe a host's paths, load or disks.
func withoutHostDetails(e *kvdpb.ClusterEvent) *kvdpb.ClusterEvent {
	e = proto.CloneOf(e)
	if e.Error != "" {
		e.Error = reqctx.HiddenFromTenants
	}
	if e.Kind == kvdpb.ClusterEvent_SCHEDULER {
		e.Reason = ""
	}
	return e
}

// members returns all members, including those that are being removed.
func (n *Node) members() []*kvdpb.Member {
	v := n.cfg.View()
	return slices.Concat(v.Members, v.Departing)
}

// others returns the other members that have ever started.
func (n *Node) others() []*kvdpb.Member {
	return slices.DeleteFunc(n.members(), func(m *kvdpb.Member) bool { return m.Id == n.cfg.Member || m.Name == "" })
}

// Read implements kvdpb.EventLogsServer.
func (n *Node) Read(_ context.Context, req *kvdpb.EventListRequest) (*kvdpb.EventListResponse, error) {
	if err := validate(req); err != nil {
		return nil, err
	}
	return n.cfg.Log.List(req), nil
}
