package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// clientServices are the gRPC services whose methods callAll calls.
var clientServices = []*grpc.ServiceDesc{
	&pb.KV_ServiceDesc, &pb.Watch_ServiceDesc, &pb.Lease_ServiceDesc, &pb.Cluster_ServiceDesc, &pb.Auth_ServiceDesc, &pb.Maintenance_ServiceDesc,
	&v3lockpb.Lock_ServiceDesc, &v3electionpb.Election_ServiceDesc, &kvdpb.ShardAdmin_ServiceDesc,
}

// validRequests holds a valid request for each method that validates its request before it needs a
// leader. All other methods get an empty request.
var validRequests = map[string]proto.Message{
	"KV/Range":        &pb.RangeRequest{Key: []byte("a")},
	"KV/RangeStream":  &pb.RangeRequest{Key: []byte("a")},
	"KV/Put":          &pb.PutRequest{Key: []byte("a")},
	"KV/DeleteRange":  &pb.DeleteRangeRequest{Key: []byte("a")},
	"KV/Txn":          &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("z")}}}}},
	"KV/Compact":      &pb.CompactionRequest{Revision: 2},
	"ShardAdmin/Show": &kvdpb.ShardShowRequest{Id: 2},

	"ShardAdmin/SafeToStop": &kvdpb.SafeToStopRequest{Members: []string{"m1"}},
}

// servedWithoutQuorum lists the methods that a member serves without quorum.
var servedWithoutQuorum = map[string]bool{
	"Cluster/MemberList": true, "Maintenance/Status": true, "Maintenance/Snapshot": true,
	"ShardAdmin/List": true, "ShardAdmin/Show": true, "ShardAdmin/Versions": true, "ShardAdmin/Status": true, "ShardAdmin/SafeToStop": true,
	"ShardAdmin/Heat": true, "ShardAdmin/Pace": true, "ShardAdmin/Requests": true, "ShardAdmin/Watches": true,
}

// callAll calls every method of every service and returns each result.
func callAll(ctx context.Context, conn grpc.ClientConnInterface) map[string]error {
	ended := map[string]error{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, service := range clientServices {
		call := func(name string, do func(method string, req proto.Message) error) {
			_, short, _ := strings.Cut(service.ServiceName, ".")
			short += "/" + name
			req := validRequests[short]
			if req == nil {
				req = &emptypb.Empty{}
			}
			wg.Go(func() {
				err := do("/"+service.ServiceName+"/"+name, req)
				mu.Lock()
				defer mu.Unlock()
				ended[short] = err
			})
		}
		for _, m := range service.Methods {
			call(m.MethodName, func(method string, req proto.Message) error { return conn.Invoke(ctx, method, req, &emptypb.Empty{}) })
		}
		for _, s := range service.Streams {
			call(s.StreamName, func(method string, req proto.Message) error {
				ctx := ctx
				if s.StreamName == "Watch" { // otherwise a watch waits for quorum, as in etcd
					ctx = clientv3.WithRequireLeader(ctx)
				}
				stream, err := conn.NewStream(ctx, &s, method)
				if err != nil {
					return err
				}
				// If the stream fails during a send, RecvMsg returns the error.
				if err := stream.SendMsg(req); err != nil && !errors.Is(err, io.EOF) {
					return err
				}
				for err == nil {
					err = stream.RecvMsg(&emptypb.Empty{})
				}
				if errors.Is(err, io.EOF) {
					return nil
				}
				return err
			})
		}
	}
	wg.Wait()
	return ended
}

// expectOwnCopy waits until a member serves a serializable read of at least the given number of
// keys from its own replicas. Shortly after startup, the member still forwards such reads, because
// its replicas start later and it learns their progress only periodically. A forwarded read is
// detected by an increase of kvd_router_calls_total.
func expectOwnCopy(t *testing.T, m *cluster.Member, cli *clientv3.Client, prefix string, keys int64) {
	t.Helper()
	calls := func(ctx context.Context) (sum float64, err error) {
		all, err := m.Metrics(ctx)
		for _, metric := range all["kvd_router_calls_total"].GetMetric() {
			sum += metric.GetCounter().GetValue()
		}
		return sum, err
	}
	testcluster.Eventually(t, func(ctx context.Context) error {
		before, err := calls(ctx)
		if err != nil {
			return err
		}
		got, err := cli.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithSerializable(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		after, err := calls(ctx)
		if err == nil && (got.Count < keys || after != before) {
			err = fmt.Errorf("%d of %d keys in a serializable read, and %v calls for it", got.Count, keys, after-before)
		}
		return err
	})
}

// TestMemberWithoutQuorumServesOnlyLocalRequestsAndRecovers pauses two of three members. The third
// must notice, serve each method that needs no quorum, and reject the rest. It must recover
// automatically when the others resume.
func TestMemberWithoutQuorumServesOnlyLocalRequestsAndRecovers(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=m"}})
	alone, others := c.Members[0], c.Members[1:]
	cli := testcluster.Client(t, c, alone)
	for _, key := range []string{"a", "n", "z"} {
		_, err := cli.Put(testcluster.Context(t), key, "v")
		must(t, "put", err)
	}
	expectOwnCopy(t, alone, cli, "", 3)
	lease, err := cli.Grant(testcluster.Context(t), 3600)
	must(t, "grant", err)
	patient := cli.Watch(testcluster.Context(t), "w", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	led := cli.Watch(clientv3.WithRequireLeader(testcluster.Context(t)), "w", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-patient
	<-led
	for _, m := range others {
		must(t, "pause", m.Pause())
	}

	if ended := <-led; !errors.Is(ended.Err(), rpctypes.ErrNoLeader) {
		t.Errorf("the watch that wants a leader: %+v", ended)
	}
	hasLeader := func(want float64) {
		t.Helper()
		testcluster.Eventually(t, func(ctx context.Context) error {
			got, err := probe.Metric(ctx, "etcd_server_has_leader", alone)
			if err == nil && got != want {
				return fmt.Errorf("etcd_server_has_leader is %v", got)
			}
			return err
		})
	}
	hasLeader(0)
	if err := alone.Health(testcluster.Context(t)); err == nil || !strings.Contains(err.Error(), "RAFT NO LEADER") {
		t.Errorf("health: %v", err)
	}
	testcluster.Eventually(t, func(ctx context.Context) error {
		if _, err := cli.Put(ctx, "a", "refused"); err != rpctypes.ErrNoLeader { // clients compare this error with ==
			return fmt.Errorf("put: %v", err)
		}
		return nil
	})
	for _, args := range [][]string{{"put", "a", "refused"}, {"get", "a"}, {"shard", "split", "b"}} {
		if _, err := alone.Kvctl(testcluster.Context(t), binaries.kvctl, args...); !strings.Contains(fmt.Sprint(err), "docs/recovery.md") {
			t.Errorf("kvctl does not say what to do: %v", err)
		}
	}
	for name, err := range callAll(testcluster.Context(t), cli.ActiveConnection()) {
		want := codes.Unavailable
		if servedWithoutQuorum[name] {
			want = codes.OK
		}
		if name == "Maintenance/Defragment" { // it frees space, but cannot confirm that values are erased
			want = codes.FailedPrecondition
		}
		if got := status.Code(err); got != want && got != codes.Unimplemented {
			t.Errorf("%s ended with %v, not with %v", name, err, want)
		}
	}
	got, err := cli.Get(testcluster.Context(t), "", clientv3.WithFromKey(), clientv3.WithSerializable())
	must(t, "serializable read", err)
	if len(got.Kvs) != 3 {
		t.Errorf("%d of 3 keys in a serializable read", len(got.Kvs))
	}
	saveWithoutQuorum(t, alone)

	for _, m := range others {
		must(t, "resume", m.Resume())
	}
	hasLeader(1)
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := cli.Put(ctx, "w", "back")
		return err
	})
	for r := range patient {
		must(t, "the patient watch", r.Err())
		if len(r.Events) > 0 {
			break
		}
	}
	ttl, err := cli.TimeToLive(testcluster.Context(t), lease.ID)
	must(t, "time to live", err)
	if ttl.TTL <= 0 {
		t.Errorf("the lease is gone: %+v", ttl)
	}
	must(t, "health", alone.WaitHealthy(testcluster.Context(t)))
	saved, err := cli.Snapshot(testcluster.Context(t))
	must(t, "snapshot", err)
	must(t, "snapshot", saved.Close())
	all, err := cli.Leases(testcluster.Context(t))
	must(t, "leases", err)
	if len(all.Leases) != 1 {
		t.Errorf("leases: %+v", all)
	}
}

// saveWithoutQuorum uses the stock etcdctl to save a snapshot from a member that has lost quorum,
// and checks the result.
func saveWithoutQuorum(t *testing.T, m *cluster.Member) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "alone.db")
	out, err := exec.CommandContext(testcluster.Context(t), binaries.etcdctl, "--endpoints", m.ClientURL, "snapshot", "save", file).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "+one-member-without-majority") {
		t.Fatalf("snapshot save: %v\n%s", err, out)
	}
	out, err = exec.CommandContext(testcluster.Context(t), binaries.kvctl, "snapshot", "status", file, "-w", "json").Output()
	must(t, "snapshot status", err)
	var told struct {
		TotalKey int `json:"totalKey"`
	}
	if err := json.Unmarshal(out, &told); err != nil || told.TotalKey != 3 {
		t.Errorf("the snapshot: %v\n%s", err, out)
	}
}
