package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/feature/health"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/router/wire"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
	"github.com/kvd-io/kvd/watch"
)

func TestMain(m *testing.M) {
	// net/http keeps a goroutine for half a second after it has closed a client's connection.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("net/http.(*conn).closeWriteAndWait"))
}

// fakeRouter keeps values in a map. Every second response is already encoded, as if it came from a
// remote owner.
type fakeRouter struct {
	mu    sync.Mutex
	rev   int64
	kvs   map[string]*mvccpb.KeyValue
	calls int
	err   error
	block chan struct{}
	split []byte
	// told is the metadata of the last call of Do.
	told metadata.MD
	// shard and owner are the shard and member that Do reports as having executed each request.
	shard *kvdpb.Descriptor
	owner uint64
	// shards, if set, replaces the default list of two shards.
	shards []router.ShardInfo
}

func newFakeRouter() *fakeRouter {
	return &fakeRouter{rev: 1, kvs: make(map[string]*mvccpb.KeyValue)}
}

func (r *fakeRouter) Do(ctx context.Context, req proto.Message, raw []byte) (router.Response, error) {
	r.mu.Lock()
	block := r.block
	r.told, _ = metadata.FromIncomingContext(ctx)
	r.mu.Unlock()
	if block != nil {
		select {
		case <-block:
		case <-ctx.Done():
			return router.Response{}, ctx.Err()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return router.Response{}, r.err
	}
	// raw must be the encoding of req.
	again := req.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(raw, again); err != nil || !proto.Equal(req, again) {
		return router.Response{}, fmt.Errorf("%v is not %v", again, req)
	}
	m := r.carryOut(req)
	r.calls++
	res := router.Response{Message: m, Revision: r.rev, Shard: r.shard, Owner: r.owner}
	if r.calls%2 == 0 {
		b, _ := wire.AppendBody(nil, m)
		res.Message, res.Body = nil, mem.BufferSlice{mem.Copy(b, mem.DefaultBufferPool())}
	}
	return res, nil
}

func (r *fakeRouter) carryOut(req proto.Message) proto.Message {
	switch q := req.(type) {
	case *pb.PutRequest:
		r.rev++
		m := &pb.PutResponse{}
		if q.PrevKv {
			m.PrevKv = r.kvs[string(q.Key)]
		}
		r.kvs[string(q.Key)] = &mvccpb.KeyValue{Key: q.Key, Value: q.Value, ModRevision: r.rev, CreateRevision: r.rev, Version: 1}
		return m
	case *pb.RangeRequest:
		m := &pb.RangeResponse{}
		span := keyspace.UserSpan(q.Key, q.RangeEnd)
		for k, kv := range r.kvs {
			if span.Contains(keyspace.User([]byte(k))) {
				m.Kvs = append(m.Kvs, kv)
			}
		}
		slices.SortFunc(m.Kvs, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
		m.Count = int64(len(m.Kvs))
		return m
	case *pb.DeleteRangeRequest:
		r.rev++
		delete(r.kvs, string(q.Key))
		return &pb.DeleteRangeResponse{Deleted: 1}
	}
	return &pb.TxnResponse{Succeeded: true, Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponsePut{
		ResponsePut: &pb.PutResponse{Header: &pb.ResponseHeader{Revision: r.rev}}}}}}
}

func (r *fakeRouter) Range(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return nil, r.err
	}
	m := r.carryOut(req).(*pb.RangeResponse)
	m.Header = &pb.ResponseHeader{Revision: r.rev}
	return m, nil
}

func (r *fakeRouter) RangeStream(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	m, err := r.Range(ctx, req)
	if err != nil {
		return err
	}
	for _, kv := range m.Kvs[:len(m.Kvs)-1] {
		if err := send(&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{kv}}); err != nil {
			return err
		}
	}
	m.Kvs = m.Kvs[len(m.Kvs)-1:]
	return send(m)
}

func (r *fakeRouter) Compact(context.Context, *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	return &pb.CompactionResponse{Header: &pb.ResponseHeader{Revision: r.rev}}, r.err
}

func (r *fakeRouter) HashKV(_ context.Context, rev int64) (router.Hash, error) {
	return router.Hash{Sum: 99, Revision: max(rev, 1), CompactRevision: 3, Current: 7}, nil
}

func fakeInfo() router.ShardInfo {
	return router.ShardInfo{
		Descriptor: &kvdpb.Descriptor{Shard: 4, Start: keyspace.Min(), End: keyspace.UserEnd(), Generation: 2,
			Replicas: []*kvdpb.Replica{{Member: 5, Replica: 1}, {Member: 6, Replica: 2, NonVoting: true}}},
		Status: &kvdpb.ReplicaStatus{Shard: 4, OwnerMember: 5, Epoch: 3, SizeBytes: 10, Keys: 2, Phase: "serving", AppliedIndex: 8, Revision: 9},
	}
}

func (r *fakeRouter) Oldest(context.Context) (int64, ownership.Grant, error) {
	return 1, ownership.Grant{}, nil
}

func (r *fakeRouter) ShardsAmong(_ context.Context, choose func([]*kvdpb.Descriptor) []*kvdpb.Descriptor) ([]router.ShardInfo, uint64, error) {
	all := r.shards
	if all == nil {
		all = []router.ShardInfo{fakeInfo(), {Descriptor: &kvdpb.Descriptor{Shard: 5, Start: keyspace.UserEnd(), End: keyspace.Max()}}}
	}
	var live []*kvdpb.Descriptor
	for _, i := range all {
		live = append(live, i.Descriptor)
	}
	chosen := choose(live)
	return slices.DeleteFunc(slices.Clone(all), func(i router.ShardInfo) bool { return !slices.Contains(chosen, i.Descriptor) }), 12, nil
}

func (r *fakeRouter) Shard(_ context.Context, id uint64) (router.ShardInfo, error) {
	if id != 4 {
		return router.ShardInfo{}, status.Errorf(codes.NotFound, "kvd: no shard %d", id)
	}
	return fakeInfo(), nil
}

func (r *fakeRouter) Split(_ context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	r.split = key
	return fakeInfo().Descriptor, &kvdpb.Descriptor{Shard: 77, Start: keyspace.User(key), End: keyspace.Max()}, nil
}

type fakeCluster struct {
	mu      sync.Mutex
	leader  uint64
	barrier error
	learner atomic.Bool
	// moved, alarms and downgrade record the requested changes.
	moved     uint64
	alarms    []*kvdpb.Alarm
	downgrade string
}

func (c *fakeCluster) MoveSequencer(_ context.Context, to uint64) error {
	if to != 6 {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	c.moved = to
	return nil
}

func (c *fakeCluster) ActiveAlarms() []*kvdpb.Alarm {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.alarms
}

func (c *fakeCluster) RaiseAlarm(_ context.Context, a *kvdpb.Alarm) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.alarms = append(c.alarms, a)
	return nil
}

func (c *fakeCluster) ClearAlarm(context.Context, *kvdpb.Alarm, bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.alarms = nil
	return nil
}

func (c *fakeCluster) Downgrade() string { return c.downgrade }

func (c *fakeCluster) SetDowngrade(_ context.Context, target string) error {
	c.downgrade = target
	return nil
}

func (c *fakeCluster) ClusterID() uint64 { return 1 << 60 }
func (c *fakeCluster) Term() uint64      { return 42 }

func (c *fakeCluster) Members() []*kvdpb.Member {
	return []*kvdpb.Member{{Id: 5, Name: "five", PeerUrls: []string{"http://p"}, ClientUrls: []string{"http://c"}}, {Id: 6, Name: "six", Learner: true}}
}

func (c *fakeCluster) SequencerMember() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader
}

func (c *fakeCluster) setLeader(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader = id
}

func (c *fakeCluster) Barrier(context.Context) error { return c.barrier }

func (c *fakeCluster) Current(context.Context) (ownership.Grant, error) {
	return ownership.Grant{}, c.barrier
}

func (c *fakeCluster) Learner() bool { return c.learner.Load() }

// fakeMembership returns fixed member lists, together with err.
type fakeMembership struct{ err error }

func (m *fakeMembership) AddMember(_ context.Context, urls []string, learner bool) (*kvdpb.Member, []*kvdpb.Member, error) {
	added := &kvdpb.Member{Id: 7, PeerUrls: urls, Learner: learner}
	return added, []*kvdpb.Member{{Id: 5, Name: "five"}, added}, m.err
}

func (m *fakeMembership) RemoveMember(context.Context, uint64) ([]*kvdpb.Member, error) {
	return []*kvdpb.Member{{Id: 5, Name: "five"}}, m.err
}

func (m *fakeMembership) UpdateMember(_ context.Context, id uint64, urls []string) ([]*kvdpb.Member, error) {
	return []*kvdpb.Member{{Id: id, PeerUrls: urls}}, m.err
}

func (m *fakeMembership) PromoteMember(_ context.Context, id uint64) ([]*kvdpb.Member, error) {
	return []*kvdpb.Member{{Id: id}}, m.err
}

// fakeOperations records the last requested operation, and returns err.
type fakeOperations struct {
	requested string
	err       error
}

func (o *fakeOperations) Transfer(_ context.Context, shard, member uint64) error {
	o.requested = fmt.Sprint("transfer ", shard, " to ", member)
	return o.err
}

func (o *fakeOperations) Move(_ context.Context, shard, from, to uint64, wait bool) (uint64, error) {
	o.requested = fmt.Sprint("move ", shard, " from ", from, " to ", to, " ", wait)
	return 9, o.err
}

func (o *fakeOperations) Merge(_ context.Context, shard, right uint64, wait bool) (uint64, error) {
	o.requested = fmt.Sprint("merge ", shard, " with ", right, " ", wait)
	return 5, o.err
}

func (o *fakeOperations) Rebuild(_ context.Context, shard, member uint64, wait bool) (uint64, uint64, error) {
	o.requested = fmt.Sprint("rebuild ", shard, " on ", member, " ", wait)
	return 6, 10, o.err
}

func (o *fakeOperations) Cancel(_ context.Context, shard uint64) (string, error) {
	o.requested = fmt.Sprint("cancel ", shard)
	return "a move", o.err
}

func (*fakeOperations) ListOperations(context.Context) (*kvdpb.ListOperationsResponse, error) {
	return &kvdpb.ListOperationsResponse{}, nil
}

func (o *fakeOperations) Rebalance(context.Context) ([]string, error) {
	return []string{"split shard 4"}, o.err
}

func (o *fakeOperations) MoveLeader(_ context.Context, to uint64) error {
	o.requested = fmt.Sprint("lead ", to)
	return o.err
}

func (o *fakeOperations) Settings(context.Context) ([]clusterstate.Setting, error) {
	return clusterstate.Settings(&kvdpb.ClusterSettings{}), o.err
}

func (o *fakeOperations) ChangeSetting(_ context.Context, name, value string, reset bool) (clusterstate.Setting, error) {
	_, s, err := clusterstate.ChangeSetting(&kvdpb.ClusterSettings{}, name, value, reset)
	return s, errors.Join(err, o.err)
}

// noStores and noResolver are stubs for a watch hub that delivers only from memory.
type noStores struct{}

func (noStores) Snapshot(uint64) (watch.Snapshot, error) { return nil, watch.ErrNoReplica }

type noResolver struct{}

func (noResolver) Resolve(context.Context, int64, []uint64, func(shard.Resolved)) {}

type emptyMap struct{}

func (emptyMap) Overlapping(keyspace.Span) []*kvdpb.Descriptor { return nil }

func newHub(t testing.TB, revisions watch.Revisions) *watch.Hub {
	no := func(uint64) bool { return false }
	hub := watch.NewHub(watch.Config{
		MemberID: 5, Stores: noStores{}, Resolver: noResolver{}, Revisions: revisions, Leaves: no, Quarantined: no,
		Map: func() watch.RangeMap { return emptyMap{} }, Owner: func(uint64) uint64 { return 0 },
		AwaitTurn: (*admission.Tenant)(nil).AwaitStreamRead,
	})
	t.Cleanup(hub.Close)
	return hub
}

// authOff returns an auth service for a cluster that has never enabled authentication.
func authOff(t testing.TB) *auth.Service {
	service, err := auth.NewService(auth.Config{Placement: &fakeUsers{state: authstate.New()}, Token: "simple", BcryptCost: bcrypt.MinCost})
	require.NoError(t, err)
	t.Cleanup(service.Close)
	return service
}

// fakeMember is the Store and the Health of a member that has all its data.
type fakeMember struct{ shardsErr error }

func (fakeMember) Report() Storage {
	return Storage{DiskBytes: 100, LiveBytes: 50, Applied: 30, Revision: 20}
}

func (m fakeMember) Progress() Storage                 { return m.Report() }
func (fakeMember) HoldsKey([]byte) bool                { return true }
func (fakeMember) Defragment(context.Context) error    { return nil }
func (fakeMember) AwaitReady(context.Context) error    { return nil }
func (m fakeMember) CheckShards(context.Context) error { return m.shardsErr }

type noSnapshots struct{}

func (noSnapshots) Begin(context.Context) (*backup.Begun, error) {
	return nil, status.Error(codes.Unimplemented, "no snapshots")
}

// withShardAdmin adds the features that make up the ShardAdmin service. Only the methods that
// packages admin and health provide may be called.
func withShardAdmin(c *Config, status health.ServiceSources, operations admin.ShardOperations) {
	r := c.Router.(*fakeRouter)
	c.Features = []feature.Feature{
		admin.NewShardService(admin.ShardServiceConfig{
			Router: r, Cluster: c.Cluster, Operations: operations, SplitAt: r.Split, Remove: c.Membership.RemoveMember,
			Alive: func(uint64) bool { return true },
		}),
		health.NewService(status),
		diagnostics.NewService(nil, noLeases{}, nil, nil),
		admin.NewLimitService(nil, nil),
	}
}

// isReady is the status of a member whose replicas have caught up.
var isReady = health.ServiceSources{
	Status:     kvdpb.UnimplementedShardAdminServer{}.Status,
	SafeToStop: kvdpb.UnimplementedShardAdminServer{}.SafeToStop,
	Versions:   func(context.Context) placement.Levels { return placement.Levels{} },
	Ready:      func() error { return nil },
}

func (c *Config) add(f ...feature.Feature) { c.Features = append(c.Features, f...) }

// withConsole enables the console and the JSON gateway.
func withConsole(c *Config) {
	c.Gateway = true
	c.add(admin.NewConsoleService(true, true))
}

// withDebug adds the debug endpoints. Call it after setting c.Auth and c.Logger.
func withDebug(c *Config, debug diagnostics.DebugConfig) {
	debug.Auth, debug.Logger = c.Auth, c.Logger
	c.add(diagnostics.NewDebug(debug))
}

// withMemory gives the server a tenant's memory budget.
func withMemory(c *Config, budget *memlimit.Budget) {
	c.Tenancy.Memory, c.Tenancy.Bulk = budget, admission.NewHost(0).Tenant()
}

type fakeRevisions struct{ r *fakeRouter }

func (f fakeRevisions) Current(context.Context) (ownership.Grant, error) {
	g, _ := f.TryCurrent()
	return g, nil
}

func (f fakeRevisions) TryCurrent() (ownership.Grant, bool) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	return ownership.Grant{First: f.r.rev}, true
}

// fixture is a real server with fake dependencies, and a client that is connected to it.
type fixture struct {
	t          testing.TB
	router     *fakeRouter
	cluster    *fakeCluster
	operations *fakeOperations
	hub        *watch.Hub
	server     *Server
	addr       string
	client     *clientv3.Client
}

func newFixture(t testing.TB, edit func(*Config)) *fixture {
	return newFixtureStartedBy(t, edit, (*Server).Start)
}

func newFixtureStartedBy(t testing.TB, edit func(*Config), start func(*Server) error) *fixture {
	f := &fixture{t: t, router: newFakeRouter(), cluster: &fakeCluster{leader: 5}, operations: &fakeOperations{}}
	f.hub = newHub(t, fakeRevisions{f.router})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	f.addr = l.Addr().String()
	cfg := Config{
		Member: 5, Router: f.router, Watcher: f.hub, Leases: noLeases{}, Replacement: notReplaced{}, Cluster: f.cluster, Membership: &fakeMembership{},
		Store: fakeMember{}, Health: fakeMember{}, Snapshots: noSnapshots{}, Auth: authOff(t), Guard: noGuard{}, Limiter: limit.New(),
		Usage: usage.New(usage.Config{Member: 5}), Logger: zap.NewNop(),
		CertificateNames: never, Removed: never, Level: func() version.Level { return version.Level10 },
		Tenancy: Tenancy{
			Responses: memlimit.New(0), CheckAuthDisable: func() error { return nil }, CheckRequest: func(context.Context, any) error { return nil },
		},
		Ports:           []Port{{Listener: l, GRPC: true, HTTP: true}},
		ElectionTimeout: 20 * time.Millisecond, RequestTimeout: time.Minute,
	}
	withShardAdmin(&cfg, isReady, f.operations)
	if edit != nil {
		edit(&cfg)
	}
	f.server, err = New(cfg)
	require.NoError(t, err)
	require.NoError(t, f.server.StartMetrics())
	require.NoError(t, start(f.server))
	t.Cleanup(func() { f.server.Stop(0) })
	if !cfg.Ports[0].Secure {
		f.client, err = clientv3.New(clientv3.Config{Endpoints: []string{f.addr}, Logger: zap.NewNop(), DialTimeout: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { _ = f.client.Close() })
	}
	return f
}

func never() bool { return false }

// noGuard admits everything.
type noGuard struct{}

func (noGuard) Change() error                   { return nil }
func (noGuard) Grow(context.Context, int) error { return nil }
func (noGuard) Cleared()                        {}
func (noGuard) Quota() int64                    { return math.MaxInt64 }

// notReplaced is the Replacement of a cluster that has not been migrated.
type notReplaced struct{}

func (notReplaced) Replaced() error { return nil }

func (notReplaced) CheckRead(context.Context) error { return nil }

// noLeases is a fake Leases implementation that has no leases.
type noLeases struct{}

func (noLeases) Grant(context.Context, int64, int64) (lease.Info, error) {
	return lease.Info{}, rpctypes.ErrGRPCLeaseExist
}

func (noLeases) KeepAlive(context.Context, int64) (lease.Info, error) {
	return lease.Info{}, rpctypes.ErrGRPCLeaseNotFound
}

func (noLeases) Describe(context.Context, int64) (lease.Info, error) {
	return lease.Info{}, rpctypes.ErrGRPCLeaseNotFound
}

func (noLeases) Keys(context.Context, int64) ([][]byte, error) {
	return nil, rpctypes.ErrGRPCLeaseNotFound
}

func (noLeases) KeysOf(context.Context, lease.Info) ([][]byte, error) {
	return nil, rpctypes.ErrGRPCLeaseNotFound
}

func (noLeases) List(context.Context) ([]lease.Info, lease.Info, error) {
	return nil, lease.Info{Revision: 20}, nil
}

func (noLeases) Revoke(context.Context, int64) (int64, error) {
	return 0, rpctypes.ErrGRPCLeaseNotFound
}
