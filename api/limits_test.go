package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// exhausted returns a limiter whose limit for the prefix a/ is exceeded by so much that it admits
// no more requests.
func exhausted(t *testing.T) *limit.Limiter {
	l := limit.New()
	l.Set([]*kvdpb.Limit{{Name: "team", Prefix: []byte("a/"), Writes: 1, Bytes: 1}, {Name: "leases", Writes: 1 << 40}}, 1)
	bill := l.Payer(nil).Charge(nil, []byte("a/"), limit.Amount{1, 1, 1})
	require.NoError(t, second(l.Admit(t.Context(), bill, 0, time.Minute)))
	for range 1 << 6 {
		bill.Read(1 << 20)
	}
	return l
}

// Rate limits apply to every API. A rejection has etcd's error, with details that name the limit.
// Deletes and lease revocations are exempt.
func TestRateLimitsApplyToEveryAPI(t *testing.T) {
	f := newFixture(t, func(c *Config) { c.Limiter, c.Gateway = exhausted(t), true })
	ctx, conn := t.Context(), f.client.ActiveConnection()
	kv, key := pb.NewKVClient(conn), []byte("a/x")
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}}
	var all sync.WaitGroup
	for name, call := range map[string]func() error{
		"put":   func() error { _, err := kv.Put(ctx, &pb.PutRequest{Key: key}); return err },
		"range": func() error { _, err := kv.Range(ctx, &pb.RangeRequest{Key: key}); return err },
		"txn":   func() error { _, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put}}); return err },
		"stream": func() error {
			stream, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: key})
			if err == nil {
				_, err = stream.Recv()
			}
			return err
		},
		"lock": func() error {
			_, err := v3lockpb.NewLockClient(conn).Lock(ctx, &v3lockpb.LockRequest{Name: key, Lease: 3})
			return err
		},
		"campaign": func() error {
			_, err := v3electionpb.NewElectionClient(conn).Campaign(ctx, &v3electionpb.CampaignRequest{Name: key, Lease: 3})
			return err
		},
	} {
		all.Go(func() {
			err := call()
			if status.Code(err) != codes.ResourceExhausted || rpctypes.ErrorDesc(err) != rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests) {
				t.Errorf("%s: %v", name, err)
				return
			}
			words := ""
			for _, detail := range status.Convert(err).Details() {
				if m, ok := detail.(*errdetails.LocalizedMessage); ok {
					words = m.Message
				}
			}
			if !strings.HasPrefix(words, "the limit team allows 1 ") {
				t.Errorf("%s: %q", name, words)
			}
		})
	}
	all.Go(func() {
		resp, err := http.Post("http://"+f.addr+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"YS94"}`))
		if err != nil {
			t.Error(err)
			return
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusTooManyRequests || !strings.Contains(string(body), "the limit team allows") {
			t.Errorf("JSON: %s %s %v", resp.Status, body, err)
		}
	})
	all.Wait()

	_, err := f.client.Delete(ctx, "a/x")
	require.NoError(t, err)
	_, err = f.client.Txn(ctx).If(clientv3.Compare(clientv3.Version("a/x"), "=", 1)).Then(clientv3.OpDelete("a/x")).Else(clientv3.OpGet("a/x")).Commit()
	require.NoError(t, err)
	_, err = f.client.Put(ctx, "free/x", "")
	require.NoError(t, err)
	_, err = f.client.Revoke(ctx, 7)
	require.ErrorIs(t, err, rpctypes.ErrLeaseNotFound)

	quick, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
	defer cancel()
	_, err = f.client.Put(quick, "a/x", "")
	require.True(t, errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded, "%v", err)
}

func TestTxnOperationsCountAgainstRateLimits(t *testing.T) {
	put := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte("12")}}}
	}
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a/")}}}
	del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("a/")}}}
	nested := func(r *pb.TxnRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
	}
	ops := func(all ...*pb.RequestOp) []*pb.RequestOp { return all }
	for name, c := range map[string]struct {
		txn *pb.TxnRequest
		// used is the expected requests, writes and bytes for the prefix a/.
		used [3]uint64
	}{
		"an update":           {&pb.TxnRequest{Success: ops(put("a/1")), Failure: ops(get)}, [3]uint64{1, 1, 5}},
		"several":             {&pb.TxnRequest{Success: ops(put("a/1"), put("a/2"), put("b/3"), get)}, [3]uint64{3, 2, 10}},
		"only a comparison":   {&pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a/1")}}}, [3]uint64{1, 0, 0}},
		"a deletion":          {&pb.TxnRequest{Success: ops(del), Failure: ops(get)}, [3]uint64{}},
		"a replacement":       {&pb.TxnRequest{Success: ops(del, put("a/1"))}, [3]uint64{1, 1, 5}},
		"another's":           {&pb.TxnRequest{Success: ops(put("b/1"))}, [3]uint64{}},
		"reads inside of one": {&pb.TxnRequest{Success: ops(nested(&pb.TxnRequest{Failure: ops(get, get)}))}, [3]uint64{2, 0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			l := limit.New()
			l.Set([]*kvdpb.Limit{{Name: "a", Prefix: []byte("a/"), Requests: 1000, Writes: 1000, Bytes: 1000}}, 1)
			_, err := (&admission.Control{Limiter: l}).Limit(t.Context(), c.txn, 0, limit.QueueTimeout)
			require.NoError(t, err)
			for i, use := range l.States()[0].Uses {
				require.Equal(t, c.used[i], use.Used, use.Measure)
			}
		})
	}
}
