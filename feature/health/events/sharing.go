package events

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxShared keeps a message small, because it shares a connection with clients' requests.
	maxShared = 64
	// catchUpSources is the number of members from which CatchUp copies events.
	catchUpSources = 2
	// catchUpTimeout limits the copy from one member.
	catchUpTimeout = 10 * time.Second
)

// Add implements kvdpb.EventLogsServer.
func (n *Node) Add(_ context.Context, req *kvdpb.EventAddRequest) (*kvdpb.EventAddResponse, error) {
	if len(req.Events) > eventlog.MaxListed {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: cannot add more than %d events at once", eventlog.MaxListed)
	}
	n.cfg.Log.Merge(req.Events)
	return &kvdpb.EventAddResponse{}, nil
}

// unsent has, for each member that has missed events of this member, the time of the oldest one.
type unsent struct {
	mu    sync.Mutex
	since map[uint64]int64
}

func (u *unsent) add(member uint64, unixMicros int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.since == nil {
		u.since = map[uint64]int64{}
	}
	u.since[member] = min(cmp.Or(u.since[member], unixMicros), unixMicros)
}

// take returns all entries and removes them.
func (u *unsent) take() (since map[uint64]int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	since, u.since = u.since, nil
	return since
}

// Share sends events, oldest first, to the other members.
func (n *Node) Share(events []*kvdpb.ClusterEvent) {
	var wg sync.WaitGroup
	for _, m := range n.cfg.View().Members {
		if m.Id != n.cfg.Member {
			wg.Go(func() { n.send(context.Background(), m.Id, events) })
		}
	}
	wg.Wait()
}

// send sends events, oldest first, to a member. It leaves those that do not arrive to resend.
func (n *Node) send(ctx context.Context, member uint64, events []*kvdpb.ClusterEvent) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	for batch := range slices.Chunk(events, maxShared) {
		if n.cfg.Alive(member) {
			_, err := kvdpb.NewEventLogsClient(n.cfg.Calls(member)).Add(ctx, &kvdpb.EventAddRequest{Events: batch})
			if err == nil {
				continue
			}
		}
		n.unsent.add(member, batch[0].UnixMicros)
		return
	}
}

// resend sends this member's events to the members that have missed them, once they are connected.
func (n *Node) resend(ctx context.Context) {
	if !n.cfg.Tenant { // a tenant's loop restarts after every idle period
		// It is unknown which events of earlier runs have arrived, such as those of a failed start.
		for _, m := range n.others() {
			n.unsent.add(m.Id, 1)
		}
	}
	for range timeutil.EveryAfter(ctx, n.cfg.Election) {
		for member, since := range n.unsent.take() {
			switch {
			case n.cfg.View().Member(member) == nil:
			case !n.cfg.Alive(member):
				n.unsent.add(member, since)
			default:
				events := n.cfg.Log.List(&kvdpb.EventListRequest{SinceUnixMicros: since, Limit: eventlog.MaxListed}).Events
				slices.Reverse(events)
				n.send(ctx, member, slices.DeleteFunc(events, func(e *kvdpb.ClusterEvent) bool { return e.RecordedBy != n.cfg.Member }))
			}
		}
	}
}

// CatchUp copies the events that this member has missed, so that they outlive the members that
// recorded them.
func (n *Node) CatchUp(ctx context.Context) {
	copied := 0
	for _, m := range n.others() {
		if copied < catchUpSources && n.cfg.Alive(m.Id) && n.copyFrom(ctx, m.Id) {
			copied++
		}
	}
}

// copyFrom reads a member's log in small pages, so that a start opens no further connections.
func (n *Node) copyFrom(ctx context.Context, member uint64) (complete bool) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for until := int64(0); ; {
		page, err := kvdpb.NewEventLogsClient(n.cfg.Calls(member)).Read(ctx, &kvdpb.EventListRequest{Limit: maxShared, UntilUnixMicros: until})
		if err != nil {
			return false
		}
		n.cfg.Log.Merge(page.Events)
		if !page.More || len(page.Events) == 0 {
			return true
		}
		// Pages overlap, because events of different members can have the same time.
		oldest := page.Events[len(page.Events)-1].UnixMicros
		if oldest == until {
			return false
		}
		until = oldest
	}
}
