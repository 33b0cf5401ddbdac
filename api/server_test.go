package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

func TestKVResponsesHaveCorrectDataAndHeaders(t *testing.T) {
	f := newFixture(t, nil)
	ctx := context.Background()
	head := func(h *pb.ResponseHeader, rev int64) {
		t.Helper()
		require.Equal(t, uint64(1<<60), h.ClusterId)
		require.Equal(t, uint64(5), h.MemberId)
		require.Equal(t, uint64(42), h.RaftTerm)
		require.Equal(t, rev, h.Revision)
	}
	for i := range 4 { // the fake alternates between messages and encoded bodies
		value := strings.Repeat("v", 1+i*3000)
		p, err := f.client.Put(ctx, "k", value)
		require.NoError(t, err)
		head(p.Header, int64(i+2))
		for range 2 {
			g, err := f.client.Get(ctx, "k")
			require.NoError(t, err)
			head(g.Header, int64(i+2))
			require.Equal(t, value, string(g.Kvs[0].Value))
			require.Equal(t, int64(1), g.Count)
		}
	}
	p, err := f.client.Put(ctx, "k", "w", clientv3.WithPrevKV())
	require.NoError(t, err)
	require.Equal(t, strings.Repeat("v", 9001), string(p.PrevKv.Value))
	txn, err := f.client.Txn(ctx).If(clientv3.Compare(clientv3.Value("k"), "=", "w")).Then(clientv3.OpPut("a", "")).Commit()
	require.NoError(t, err)
	require.True(t, txn.Succeeded)
	require.Len(t, txn.Responses, 1)
	d, err := f.client.Delete(ctx, "k")
	require.NoError(t, err)
	head(d.Header, 7)
	c, err := f.client.Compact(ctx, 3)
	require.NoError(t, err)
	head(c.Header, 7)
}

func TestRequestValidationMatchesEtcd(t *testing.T) {
	f := newFixture(t, func(c *Config) { c.MaxRequestBytes, c.MaxTxnOps = 1000, 2 })
	ctx := context.Background()
	kv := pb.NewKVClient(f.client.ActiveConnection())
	big := make([]byte, 1000)
	code := func(err error, want error) {
		t.Helper()
		require.Equal(t, status.Code(want), status.Code(err))
		require.Equal(t, rpctypes.ErrorDesc(want), rpctypes.ErrorDesc(err))
	}
	_, err := kv.Put(ctx, &pb.PutRequest{})
	code(err, rpctypes.ErrGRPCEmptyKey)
	_, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte("a"), SortOrder: 7})
	code(err, rpctypes.ErrGRPCInvalidSortOption)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: big})
	code(err, rpctypes.ErrGRPCRequestTooLarge)
	_, err = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: big})
	code(err, rpctypes.ErrGRPCRequestTooLarge)
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a"), Value: big}}}
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: big}}}
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put}})
	code(err, rpctypes.ErrGRPCRequestTooLarge)
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{get}})
	require.NoError(t, err, "reads are not held to the size of writes")
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put, put}})
	code(err, rpctypes.ErrGRPCDuplicateKey)
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{get, get, get}})
	code(err, rpctypes.ErrGRPCTooManyOps)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 600<<10)})
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "gRPC refuses what exceeds the overhead too")
	f.router.err = rpctypes.ErrGRPCNoSpace
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("a")})
	code(err, rpctypes.ErrGRPCNoSpace)
	require.NotZero(t, f.server.stats.kv[statPut].ended[codes.ResourceExhausted].Load())
}

func TestRangeStreamSendsAllKeysAndRejectsCustomSort(t *testing.T) {
	f := newFixture(t, nil)
	ctx := context.Background()
	for i := range 5 {
		_, err := f.client.Put(ctx, fmt.Sprint("k", i), strings.Repeat("v", i*2000))
		require.NoError(t, err)
	}
	kv := pb.NewKVClient(f.client.ActiveConnection())
	stream, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	require.NoError(t, err)
	var all []*mvccpb.KeyValue
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		all = append(all, m.RangeResponse.Kvs...)
		if m.RangeResponse.Header != nil {
			require.Equal(t, uint64(5), m.RangeResponse.Header.MemberId)
			require.Equal(t, int64(5), m.RangeResponse.Count)
		}
	}
	require.Len(t, all, 5)
	require.Len(t, all[4].Value, 8000)
	stream, err = kv.RangeStream(ctx, &pb.RangeRequest{Key: []byte("k"), SortOrder: pb.RangeRequest_DESCEND})
	require.NoError(t, err)
	_, err = stream.Recv()
	require.Equal(t, codes.Unimplemented, status.Code(err))
}

func TestWatchDeliversSmallAndLargeEvents(t *testing.T) {
	f := newFixture(t, nil)
	d := &kvdpb.Descriptor{Shard: 1, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}
	f.hub.Opened(1, d, 1, 1)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	// Open another watch on the stream first, so that the hub keeps events in memory. A watch joins
	// its watch group shortly after the client sees "created", and events that are applied in
	// between would otherwise be read from disk, which this fixture does not have.
	require.True(t, (<-f.client.Watch(ctx, "other", clientv3.WithCreatedNotify())).Created)
	events := f.client.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	created := <-events
	require.True(t, created.Created)
	require.Equal(t, uint64(5), created.Header.MemberId)
	large := strings.Repeat("v", 10000)
	for rev, value := range []string{"small", large} {
		key := keyspace.User([]byte("k"))
		f.hub.Applied(1, uint64(rev+2), []shard.Event{{Revision: int64(rev + 2),
			KV: &mvccpb.KeyValue{Key: key, Value: []byte(value), ModRevision: int64(rev + 2), CreateRevision: 2, Version: 1}}})
		got := <-events
		require.Len(t, got.Events, 1)
		require.Equal(t, value, string(got.Events[0].Kv.Value))
		require.Equal(t, "k", string(got.Events[0].Kv.Key))
		require.Equal(t, int64(rev+2), got.Header.Revision)
	}
	cancel()
	for range events {
	}
}

func TestRequestsThatNeedLeaderFailAfterQuorumLoss(t *testing.T) {
	f := newFixture(t, nil)
	f.hub.Opened(1, &kvdpb.Descriptor{Shard: 1, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}, 1, 1)
	ctx := clientv3.WithRequireLeader(context.Background())
	stream, err := pb.NewWatchClient(f.client.ActiveConnection()).Watch(ctx)
	require.NoError(t, err)
	require.NoError(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}}))
	_, err = stream.Recv()
	require.NoError(t, err)
	f.cluster.setLeader(0)
	_, err = stream.Recv()
	require.Equal(t, rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader), rpctypes.ErrorDesc(err))

	_, err = pb.NewKVClient(f.client.ActiveConnection()).Put(ctx, &pb.PutRequest{Key: []byte("a")})
	require.Equal(t, rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader), rpctypes.ErrorDesc(err))

	// The stream has ended, so quorum counts as lost. Now all requests that need quorum are
	// rejected.
	kv, plain := pb.NewKVClient(f.client.ActiveConnection()), context.Background()
	_, err = kv.Put(plain, &pb.PutRequest{Key: []byte("a")})
	require.Equal(t, errNoMajority.Error(), err.Error())
	_, err = pb.NewLeaseClient(f.client.ActiveConnection()).LeaseLeases(plain, &pb.LeaseLeasesRequest{})
	require.Equal(t, errNoMajority.Error(), err.Error())
	alive, err := pb.NewLeaseClient(f.client.ActiveConnection()).LeaseKeepAlive(plain)
	require.NoError(t, err)
	_, err = alive.Recv()
	require.Equal(t, errNoMajority.Error(), err.Error())
	_, err = kv.Range(plain, &pb.RangeRequest{Key: []byte("a"), Serializable: true})
	require.NoError(t, err)
	require.True(t, f.server.gate.alone())
	f.cluster.setLeader(5)
	require.False(t, f.server.gate.alone())
	_, err = kv.Put(plain, &pb.PutRequest{Key: []byte("a")})
	require.NoError(t, err)
}

func TestCallbackRunsWhenQuorumIsLostAndRegained(t *testing.T) {
	lost := make(chan bool, 2)
	f := newFixture(t, func(c *Config) { c.Features = []feature.Feature{{OnQuorum: func(l bool) { lost <- l }}} })
	f.cluster.setLeader(0)
	require.True(t, <-lost)
	f.cluster.setLeader(5)
	require.False(t, <-lost)
}

func TestMemberThatStartedWithoutQuorumServesNoKeysUntilItIsReady(t *testing.T) {
	f := newFixtureStartedBy(t, nil, func(s *Server) error { s.StartWithoutQuorum(); return nil })
	f.cluster.setLeader(0)
	kv := pb.NewKVClient(f.client.ActiveConnection())
	_, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	require.ErrorIs(t, rpctypes.Error(err), rpctypes.ErrNoLeader)

	// A leader alone does not make the member ready.
	f.cluster.setLeader(5)
	require.Eventually(t, func() bool { return !f.server.gate.lost.Load() }, time.Minute, time.Millisecond)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
	require.Error(t, err)

	require.NoError(t, f.server.Start())
	_, err = kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
	require.NoError(t, err)
}

func TestRemovedMemberDoesNotAdviseARecovery(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	g := newGate(&fakeCluster{}, nil, func() bool { return true })
	for range leaderlessTicks {
		g.checkLeader(0, zap.New(core))
	}
	require.Empty(t, logs.All())
	require.Equal(t, errRemoved, g.check(t.Context(), feature.WithQuorum))
}

// When quorum is lost, calls in progress fail with an unknown outcome. Lock waiters keep waiting.
func TestQuorumLossCancelsPendingCalls(t *testing.T) {
	cluster := &fakeCluster{leader: 5}
	g := newGate(cluster, nil, never)
	began, block := make(chan struct{}), make(chan struct{})
	call := func(method string) chan error {
		ended := make(chan error, 1)
		go func() {
			_, err := g.interceptUnary(t.Context(), &pb.LeaseGrantRequest{}, &grpc.UnaryServerInfo{FullMethod: method},
				func(ctx context.Context, _ any) (any, error) {
					began <- struct{}{}
					select {
					case <-ctx.Done():
						return nil, ctx.Err()
					case <-block:
						return nil, nil
					}
				})
			ended <- err
		}()
		<-began
		return ended
	}
	lock, grant := call("/v3lockpb.Lock/Lock"), call(pb.Lease_LeaseGrant_FullMethodName)
	g.end()
	require.ErrorIs(t, <-grant, errMajorityLost)
	close(block)
	require.NoError(t, <-lock)
	require.Empty(t, g.mu.calls)
}

func TestClusterAndMaintenanceRPCsReportMemberState(t *testing.T) {
	f := newFixture(t, nil)
	ctx := context.Background()
	list, err := f.client.MemberList(ctx)
	require.NoError(t, err)
	require.Len(t, list.Members, 2)
	require.Equal(t, "five", list.Members[0].Name)
	require.True(t, list.Members[1].IsLearner)
	f.cluster.barrier = errors.New("no quorum")
	_, err = pb.NewClusterClient(f.client.ActiveConnection()).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	require.Equal(t, rpctypes.ErrorDesc(rpctypes.ErrGRPCTimeout), rpctypes.ErrorDesc(err))
	_, err = pb.NewClusterClient(f.client.ActiveConnection()).MemberList(ctx, &pb.MemberListRequest{})
	require.NoError(t, err)

	st, err := f.client.Status(ctx, f.addr)
	require.NoError(t, err)
	require.Equal(t, etcd.Version, st.Version)
	require.Equal(t, []any{int64(100), int64(50), uint64(5), uint64(30), uint64(42), int64(20)},
		[]any{st.DbSize, st.DbSizeInUse, st.Leader, st.RaftIndex, st.RaftTerm, st.Header.Revision})
	require.Empty(t, st.Errors)
	f.cluster.setLeader(0)
	st, err = f.client.Status(ctx, f.addr)
	require.NoError(t, err)
	require.Equal(t, []string{"etcdserver: no leader"}, st.Errors)
	f.cluster.setLeader(6)

	h, err := f.client.HashKV(ctx, f.addr, 4)
	require.NoError(t, err)
	require.Equal(t, []int64{99, 4, 3, 7}, []int64{int64(h.Hash), h.HashRevision, h.CompactRevision, h.Header.Revision})
	defragmented, err := f.client.Defragment(ctx, f.addr)
	require.NoError(t, err)
	require.Nil(t, defragmented.Header)
	_, err = f.client.AlarmList(ctx)
	require.Equal(t, codes.Unknown, status.Code(err), "the list is a linearizable read: %v", err)
	f.cluster.barrier = nil
	alarms, err := f.client.AlarmList(ctx)
	require.NoError(t, err)
	require.Empty(t, alarms.Alarms)

	users, err := f.client.AuthStatus(ctx)
	require.NoError(t, err)
	require.False(t, users.Enabled)
	check, err := healthpb.NewHealthClient(f.client.ActiveConnection()).Check(ctx, &healthpb.HealthCheckRequest{})
	require.NoError(t, err)
	require.Equal(t, healthpb.HealthCheckResponse_SERVING, check.Status)
}

func TestShardAdminListsAndSplitsShards(t *testing.T) {
	f := newFixture(t, nil)
	ctx := context.Background()
	admin := kvdpb.NewShardAdminClient(f.client.ActiveConnection())
	list, err := admin.List(ctx, &kvdpb.ShardListRequest{})
	require.NoError(t, err)
	require.Equal(t, uint64(12), list.MapVersion)
	first, last := list.Shards[0], list.Shards[1]
	require.Empty(t, first.Start)
	require.False(t, first.StartInternal)
	require.Empty(t, first.End)
	require.True(t, first.EndInternal)
	require.Equal(t, "five", first.OwnerMemberName)
	require.Equal(t, "six", first.Replicas[1].MemberName)
	require.True(t, first.Replicas[1].NonVoting)
	require.Equal(t, "serving", first.Phase)
	require.True(t, last.StartInternal)
	require.False(t, last.EndInternal)
	require.Equal(t, []int64{-1, -1}, []int64{last.SizeBytes, last.Keys})
	_, err = admin.Show(ctx, &kvdpb.ShardShowRequest{Id: 9})
	require.Equal(t, codes.NotFound, status.Code(err))
	_, err = admin.Split(ctx, &kvdpb.ShardSplitRequest{})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	halves, err := admin.Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte("m")})
	require.NoError(t, err)
	require.Equal(t, "m", string(f.router.split))
	require.Equal(t, uint64(4), halves.Left.Id)
	require.Equal(t, "m", string(halves.Right.Start))
}

func TestHealthVersionAndMetricsEndpointsReportMemberState(t *testing.T) {
	f := newFixture(t, func(c *Config) {
		withDebug(c, diagnostics.DebugConfig{Pprof: true})
		c.add(feature.Feature{Liveness: map[string]feature.Check{"progress": doNothing, "serializable_read": doNothing}})
	})
	get := func(path string) (int, string) {
		t.Helper()
		resp, err := http.Get("http://" + f.addr + path)
		require.NoError(t, err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		return resp.StatusCode, string(body)
	}
	defer http.DefaultClient.CloseIdleConnections()
	for path, want := range map[string]string{
		"/health":                   `{"health":"true","reason":""}`,
		"/livez":                    "ok\n",
		"/readyz":                   "ok\n",
		"/livez?verbose":            "[+]progress ok\n[+]serializable_read ok\nok\n",
		"/readyz/linearizable_read": "ok\n",
		"/version": `{"etcdserver":"` + etcd.Version + `","etcdcluster":"3.7.0","storage":"3.7.0","kvd":"` +
			version.Version + `","kvd_level":10}`,
	} {
		code, body := get(path)
		require.Equal(t, 200, code, path)
		require.Equal(t, want, body, path)
	}
	code, body := get("/metrics")
	require.Equal(t, 200, code)
	for _, name := range []string{"etcd_server_has_leader 1", "etcd_mvcc_db_total_size_in_bytes 100",
		`grpc_server_started_total{grpc_method="Put"`, "go_goroutines"} {
		require.Contains(t, body, name)
	}
	code, _ = get("/debug/pprof/goroutine?debug=1")
	require.Equal(t, 200, code)
	resp, err := http.Post("http://"+f.addr+"/health", "text/plain", nil)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusMethodNotAllowed, resp.StatusCode)
	require.Equal(t, http.MethodGet, resp.Header.Get("Allow"))

	f.cluster.setLeader(0)
	code, body = get("/health")
	require.Equal(t, 503, code)
	require.Equal(t, `{"health":"false","reason":"RAFT NO LEADER"}`+"\n", body)
	code, body = get("/readyz")
	require.Equal(t, 503, code, "a peer has served the read, but this member has no leader")
	require.Contains(t, body, "[-]linearizable_read failed: ")
	code, _ = get("/health?serializable=true")
	require.Equal(t, 200, code)
	f.router.err = rpctypes.ErrGRPCCorrupt
	code, body = get("/readyz?exclude=linearizable_read")
	require.Equal(t, 503, code)
	require.Contains(t, body, "[-]serializable_read failed: ")
	require.NotContains(t, body, "linearizable_read failed")
}

func TestStopWaitsForRequests(t *testing.T) {
	f := newFixture(t, nil)
	f.router.block = make(chan struct{})
	done := make(chan error, 1)
	go func() {
		_, err := f.client.Put(context.Background(), "k", "v")
		done <- err
	}()
	require.Eventually(t, func() bool { return f.server.stats.kv[statPut].begun.Load() == 1 }, time.Minute, time.Millisecond)
	stopped := make(chan struct{})
	go func() { f.server.Stop(time.Minute); close(stopped) }()
	select {
	case <-stopped:
		t.Fatal("stopped before the request ended")
	case <-time.After(20 * time.Millisecond):
	}
	close(f.router.block)
	require.NoError(t, <-done)
	<-stopped
}

// Stop ends watches immediately, with an error that makes clients resume on another member.
func TestStopEndsWatches(t *testing.T) {
	f := newFixture(t, nil)
	f.openWatch()
	stream, err := pb.NewWatchClient(f.client.ActiveConnection()).Watch(context.Background())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}}))
	_, err = stream.Recv()
	require.NoError(t, err)
	f.server.Stop(time.Hour)
	_, err = stream.Recv()
	require.Equal(t, codes.Unavailable, status.Code(err), "the code upon which clients go on elsewhere")
	require.Equal(t, rpctypes.ErrorDesc(rpctypes.ErrGRPCStopped), rpctypes.ErrorDesc(err))
}

func TestSlowRequestsAreLogged(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	f := newFixture(t, func(c *Config) { c.Logger, c.SlowRequest = zap.New(core), time.Nanosecond })
	for range 20 * slowPerSecond {
		_, err := f.client.Put(context.Background(), "k", "v")
		require.NoError(t, err)
	}
	n := logs.FilterMessage("request stats").Len()
	require.NotZero(t, n)
	require.Less(t, n, 20*slowPerSecond)
	l := &slowLog{log: zap.NewNop(), after: 0}
	l.done(context.Background(), slowCall{method: &methodStats{}, took: time.Hour})
	require.Zero(t, l.count.Load())
}

func TestNewRejectsIncompleteConfig(t *testing.T) {
	_, err := New(Config{Ports: []Port{{Secure: true, Listener: closedListener(t)}}})
	require.ErrorContains(t, err, "member id is zero")
	require.ErrorContains(t, err, "secure port without TLS")
}
