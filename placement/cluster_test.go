package placement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// cluster is a set of nodes in a synctest bubble, with an in-memory log and a network that delays
// frames and can drop them.
type cluster struct {
	// late maps each member to its stored list of late members.
	late sync.Map

	t     *testing.T
	log   *fakeLog
	start time.Time
	mu    struct {
		sync.Mutex
		nodes map[uint64]*Node
		// severed holds the pairs of members between which the network is cut.
		severed map[[2]uint64]bool
		// drop, if set, reports whether to drop a frame.
		drop func(from, to uint64) bool
		// old marks the members that report the levels of the previous release.
		old map[uint64]bool
		// judged lists the members that ran the safety check for a member removal.
		judged []uint64
		// stamps holds the compatibility level that is recorded in each member's data directory.
		stamps map[uint64]version.Level
	}
	// raiseTo is the Config.RaiseTo of members that start from now on.
	raiseTo     version.Level
	disks       map[uint64]*memStorage
	incarnation uint64
	// init is the Config.Init of members that start from now on.
	init    *kvdpb.PlacementInit
	wires   sync.WaitGroup
	latency time.Duration
	// servings counts the log messages "this member is the sequencer".
	servings atomic.Int64
}

func newCluster(t *testing.T, members int, level version.Level) *cluster {
	c := &cluster{t: t, log: newFakeLog(), start: time.Now(), disks: map[uint64]*memStorage{}, latency: time.Millisecond}
	if level != version.Oldest {
		c.init = testInit(t, members)
		c.init.Level = uint32(level)
	}
	c.mu.nodes = map[uint64]*Node{}
	c.mu.severed = map[[2]uint64]bool{}
	c.mu.old, c.mu.stamps = map[uint64]bool{}, map[uint64]version.Level{}
	for i := range members {
		c.disks[uint64(i)+1] = newMemStorage()
	}
	for i := range members {
		c.boot(uint64(i) + 1)
	}
	return c
}

// boot starts a new process of a member.
func (c *cluster) boot(id uint64) *Node {
	c.incarnation++
	level := zap.WarnLevel
	if testing.Verbose() {
		level = zap.DebugLevel
	}
	count := func(e zapcore.Entry) error {
		if strings.HasSuffix(e.Message, "is the sequencer") {
			c.servings.Add(1)
		}
		return nil
	}
	all := zapcore.NewCore(zapcore.NewJSONEncoder(zapcore.EncoderConfig{}), zapcore.AddSync(io.Discard), zap.InfoLevel)
	log := zap.New(zapcore.NewTee(zaptest.NewLogger(c.t, zaptest.Level(level)).Core(), zapcore.RegisterHooks(all, count)))
	return c.log.attach(c.t, id, func(r Raft) *Node {
		n, err := newTestNode(Config{
			Alive:  func(member uint64) bool { return c.node(member) != nil },
			Member: id, Replica: id, Incarnation: c.incarnation,
			Raft: r, Open: c.disks[id].open, Init: cmp.Or(c.init, oldestInit(c.t, len(c.disks))),
			Send:    func(to uint64, frame []byte) error { return c.send(id, to, frame) },
			Conn:    func(to uint64) (grpc.ClientConnInterface, error) { return &fakeConn{c, id, to}, nil },
			RaiseTo: c.raiseTo,
			Removal: c.judge(id),
			RecordLevel: func(l version.Level) error {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.mu.stamps[id] = max(c.mu.stamps[id], l)
				return nil
			},
			RecordedLevel: func() version.Level { return c.recordedLevel(id) },
			RecordLateMembers: func(ids []uint64) error {
				c.late.Store(id, ids)
				return nil
			},
			Logger: log.With(zap.Uint64("member", id)),
		})
		require.NoError(c.t, err)
		c.mu.Lock()
		c.mu.nodes[id] = n
		c.mu.Unlock()
		return n
	})
}

// newTestNode is NewNode with harmless defaults for the dependencies that a test leaves out.
func newTestNode(cfg Config) (*Node, error) {
	if cfg.Alive == nil {
		cfg.Alive = func(uint64) bool { return true }
	}
	if cfg.Removal == nil {
		cfg.Removal = func(context.Context, uint64) (*Refusal, error) { return nil, nil }
	}
	if cfg.RecordLevel == nil {
		cfg.RecordLevel = func(version.Level) error { return nil }
		cfg.RecordedLevel = func() version.Level { return version.Newest }
	}
	if cfg.RecordLateMembers == nil {
		cfg.RecordLateMembers = func([]uint64) error { return nil }
	}
	cfg.Accepts = func(context.Context, uint64) bool { return true }
	cfg.Logger = cmp.Or(cfg.Logger, zap.NewNop())
	return NewNode(cfg)
}

// oldestInit is the first entry of a cluster that starts behind the startup barrier.
func oldestInit(t testing.TB, members int) *kvdpb.PlacementInit {
	first := testInit(t, members)
	first.Level = uint32(version.Oldest)
	return first
}

// lateMembers returns the list of late members that a member has stored.
func (c *cluster) lateMembers(id uint64) []uint64 {
	stored, _ := c.late.Load(id)
	ids, _ := stored.([]uint64)
	return ids
}

func (c *cluster) recordedLevel(id uint64) version.Level {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.stamps[id]
}

func (c *cluster) node(id uint64) *Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.nodes[id]
}

func (c *cluster) send(from, to uint64, frame []byte) error {
	c.mu.Lock()
	gone := c.mu.severed[[2]uint64{from, to}] || c.mu.severed[[2]uint64{to, from}] || c.mu.nodes[to] == nil
	drop := c.mu.drop
	c.mu.Unlock()
	if gone {
		return errors.New("not connected")
	}
	if drop != nil && drop(from, to) {
		return nil
	}
	frame = append([]byte(nil), frame...)
	c.wires.Go(func() {
		time.Sleep(c.latency)
		if n := c.node(to); n != nil {
			n.HandleFrame(from, frame)
		}
	})
	return nil
}

func (c *cluster) sever(a, b uint64, cut bool) {
	c.mu.Lock()
	c.mu.severed[[2]uint64{a, b}] = cut
	na, nb := c.mu.nodes[a], c.mu.nodes[b]
	c.mu.Unlock()
	if cut {
		if na != nil {
			na.PeerDown(b)
		}
		if nb != nil {
			nb.PeerDown(a)
		}
	}
}

// isolate disconnects a member from the log and the network.
func (c *cluster) isolate(id uint64, cut bool) {
	c.log.cut(id, cut)
	for other := range c.disks {
		if other != id {
			c.sever(id, other, cut)
		}
	}
}

// kill crashes a member, which loses its unsynced data.
func (c *cluster) kill(id uint64) {
	c.mu.Lock()
	n := c.mu.nodes[id]
	delete(c.mu.nodes, id)
	c.mu.Unlock()
	c.log.detach(id)
	n.Close()
	c.disks[id].crash()
	for other := range c.disks {
		if o := c.node(other); o != nil {
			o.PeerDown(id)
		}
	}
}

func (c *cluster) close() {
	for id := range c.disks {
		if n := c.node(id); n != nil {
			n.Close()
		}
	}
	c.wires.Wait()
}

// fakeConn calls another node's service without a network.
type fakeConn struct {
	c        *cluster
	from, to uint64
}

func (f *fakeConn) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	n := f.c.node(f.to)
	f.c.mu.Lock()
	gone := n == nil || f.c.mu.severed[[2]uint64{f.from, f.to}] || f.c.mu.severed[[2]uint64{f.to, f.from}]
	f.c.mu.Unlock()
	if gone {
		return errors.New("unavailable")
	}
	switch method {
	case kvdpb.Placement_Update_FullMethodName:
	case kvdpb.Placement_Remove_FullMethodName:
		res, err := n.Service().Remove(ctx, in.(*kvdpb.RemoveMemberRequest))
		if err == nil {
			proto.Merge(out.(*kvdpb.PlacementResult), res)
		}
		return err
	case kvdpb.Placement_Level_FullMethodName:
		f.c.mu.Lock()
		old := f.c.mu.old[f.to]
		f.c.mu.Unlock()
		report, err := n.Service().Level(ctx, in.(*kvdpb.LevelRequest))
		if err == nil {
			if old {
				report.Newest = uint32(version.Oldest)
			}
			proto.Merge(out.(*kvdpb.LevelReport), report)
		}
		return err
	default:
		return fmt.Errorf("unexpected method %s", method)
	}
	res, err := n.Service().Update(ctx, in.(*kvdpb.PlacementCommand))
	if err != nil {
		return err
	}
	o := out.(*kvdpb.PlacementResult)
	o.Rejection, o.Reason, o.Descriptor_ = res.Rejection, res.Reason, res.Descriptor_
	o.Version, o.CompactRevision = res.Version, res.CompactRevision
	return nil
}

func (f *fakeConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.New("no streams")
}

// bubble runs a test in a synctest bubble, with a fake clock.
func bubble(t *testing.T, members int, run func(t *testing.T, c *cluster, ctx context.Context)) {
	bubbleAt(t, members, version.Oldest, run)
}

// bubbleAt is like bubble, for a cluster that starts at the given level.
func bubbleAt(t *testing.T, members int, level version.Level, run func(t *testing.T, c *cluster, ctx context.Context)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, members, level)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		run(t, c, ctx)
	})
}

func (c *cluster) allocate(ctx context.Context, id uint64, n int) int64 {
	c.t.Helper()
	g, err := c.node(id).Allocate(ctx, n, 0)
	require.NoError(c.t, err)
	return g.First
}

func (c *cluster) current(ctx context.Context, id uint64) int64 {
	c.t.Helper()
	g, err := c.node(id).Current(ctx)
	require.NoError(c.t, err)
	return g.First
}
