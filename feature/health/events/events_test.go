package events

import (
	"context"
	"errors"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// testNode is the member m1. It can call the other member, m2, only if peer is set.
type testNode struct {
	*Node
	leader atomic.Uint64
	down   atomic.Bool
	peer   *Node
}

func newTestNode(t *testing.T) *testNode {
	view := &clusterstate.View{Members: []*kvdpb.Member{{Id: 1, Name: "m1"}, {Id: 2, Name: "m2"}}}
	log := eventlog.Open(eventlog.Config{
		Member: 1, Path: filepath.Join(t.TempDir(), "events"), Keep: 1000, Logger: zap.NewNop(),
		Name: func(id uint64) string { return view.Member(id).Name }, Share: func([]*kvdpb.ClusterEvent) {},
	})
	n := &testNode{}
	n.Node = New(Config{
		Member: 1, Log: log, View: func() *clusterstate.View { return view }, Leader: n.leader.Load, Election: time.Second,
		Alive: func(uint64) bool { return !n.down.Load() },
		Conn:  func(uint64) (grpc.ClientConnInterface, error) { return nil, errors.New("no connection") },
		Calls: func(uint64) grpc.ClientConnInterface { return readConn{peer: n.peer} },
	})
	return n
}

func (n *testNode) listed(t *testing.T) []*kvdpb.ClusterEvent {
	synctest.Wait()
	resp, err := n.list(t.Context(), &kvdpb.EventListRequest{})
	require.NoError(t, err)
	return resp.Events
}

func TestLeaderRecordsEachLossAndReturnOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		go n.watchMembers(t.Context())
		after := func(d time.Duration, leader uint64, down bool) []*kvdpb.ClusterEvent {
			n.leader.Store(leader)
			n.down.Store(down)
			time.Sleep(d)
			return n.listed(t)
		}
		require.Empty(t, after(time.Hour, 1, false), "an idle cluster has no events")
		require.Empty(t, after(2*time.Second, 1, true))
		require.Empty(t, after(time.Minute, 0, true), "a leader that is cut off blames no other member")
		require.Len(t, after(time.Minute, 1, true), 1)
		after(time.Minute, 0, true)
		require.Len(t, after(time.Minute, 1, true), 1, "the next leader knows of the loss")
		events := after(time.Minute, 1, false)
		require.Len(t, events, 2)
		require.Equal(t, "m2 is reachable again", events[0].Message)
	})
}

func TestWarningTellsAPlannedShutdownFromACrash(t *testing.T) {
	for name, c := range map[string]struct {
		before  []*kvdpb.ClusterEvent
		planned bool
	}{
		"no earlier event":           {nil, false},
		"planned shutdown":           {[]*kvdpb.ClusterEvent{{Running: new(false)}}, true},
		"shutdown after a failure":   {[]*kvdpb.ClusterEvent{{Running: new(false), Error: "disk error", Warning: true}}, false},
		"crash after a missed start": {[]*kvdpb.ClusterEvent{{Running: new(false)}, {Message: "m2 is ready"}}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newTestNode(t)
			for _, e := range c.before {
				e.Kind, e.MemberId = kvdpb.ClusterEvent_MEMBER, 2
				n.cfg.Log.Record(e)
			}
			n.leader.Store(1)
			n.down.Store(true)
			go n.watchMembers(t.Context())
			time.Sleep(time.Minute)
			newest := n.listed(t)[0]
			require.Equal(t, "m2 is unreachable", newest.Message, name)
			require.True(t, newest.Warning, name)
			require.Equal(t, c.planned, newest.Reason == "it was shut down", name)
		})
	}
}

func TestTenantUsersSeeNoDetailsOfTheHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		n.cfg.Log.Record(eventlog.Decision("split", "slow disk", errors.New("/var/lib/kvd")))
		n.cfg.Tenant = true
		require.Equal(t, reqctx.HiddenFromTenants, n.listed(t)[0].Error)
		require.Empty(t, n.listed(t)[0].Reason)
		n.cfg.Tenant = false
		require.Equal(t, "slow disk", n.listed(t)[0].Reason)
		require.Equal(t, "/var/lib/kvd", n.listed(t)[0].Error)
		for _, s := range clusterstate.Settings(&kvdpb.ClusterSettings{BackupTarget: new("file:///backups")}) {
			require.NotContains(t, settingValue(s), "/backups")
		}
	})
}

// readConn passes calls of Read to a peer.
type readConn struct {
	grpc.ClientConnInterface
	peer *Node
}

func (c readConn) Invoke(ctx context.Context, _ string, req, resp any, _ ...grpc.CallOption) error {
	if c.peer == nil {
		return errors.New("no connection")
	}
	page, err := c.peer.Read(ctx, req.(*kvdpb.EventListRequest))
	proto.Merge(resp.(proto.Message), page)
	return err
}

func TestCatchUpCopiesAllPagesWithoutASeparateConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const total = 3*maxShared + 1
		n := newTestNode(t)
		n.peer = newTestNode(t).Node
		for i := range total {
			n.peer.cfg.Log.Merge([]*kvdpb.ClusterEvent{{Id: uint64(i), UnixMicros: int64(1 + i/5), Message: strconv.Itoa(i)}})
		}
		n.CatchUp(t.Context())
		synctest.Wait()
		require.Len(t, n.cfg.Log.List(&kvdpb.EventListRequest{Limit: eventlog.MaxListed}).Events, total)
	})
}
