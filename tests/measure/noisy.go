package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

const (
	allLoads = "ranges,txns,scans,streams,watches,snapshots,gateway,puts"
	// faulty is a suffix for the name of a load, as in "txns+faulty". It adds clients whose
	// requests never complete, so the throughput of such a load is meaningless. faultyLoads lists
	// the loads that accept the suffix.
	faulty      = "+faulty"
	faultyLoads = "txns,streams,watches"
	// These constants size the noisy tenant's data. The tenant has smallKeys keys with the prefix
	// "s", each with a value of 1 KiB. It also has largeKeys keys with the prefix "l", each with a
	// value of largeBytes.
	smallKeys  = 16000
	largeKeys  = 16
	largeBytes = 1400 << 10
	// watchBytes is the number of bytes that a client reads from a watch before it opens the watch
	// again. Every watch starts far enough in the past to receive that many bytes of events.
	watchBytes = 8 << 20
	// warmUp is how long a load runs before the measurement begins.
	warmUp = time.Second
)

func random(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

func fill(ctx context.Context, cli *clientv3.Client) error {
	var puts []clientv3.Op
	for i := range smallKeys {
		if puts = append(puts, clientv3.OpPut(fmt.Sprintf("s%05d", i), string(random(1<<10)))); len(puts) == 100 {
			if _, err := cli.Txn(ctx).Then(puts...).Commit(); err != nil {
				return err
			}
			puts = nil
		}
	}
	for i := range largeKeys {
		if _, err := cli.Put(ctx, fmt.Sprintf("l%02d", i), string(random(largeBytes))); err != nil {
			return err
		}
	}
	return nil
}

// noisy is the client of the noisy tenant.
type noisy struct {
	ctx            context.Context
	conn           *grpc.ClientConn
	web            *http.Client
	host           string
	clients        *load.Generator
	refused, bytes atomic.Int64
	lastRefusal    atomic.Pointer[error]
}

// loadResult holds the throughput and the rejected requests of one load generator.
type loadResult struct {
	// Bytes is the amount of data that was transferred or scanned in the time Elapsed. Both exclude
	// the warm-up.
	Bytes   int64
	Elapsed time.Duration
	// Refused counts the requests that the member rejected for lack of resources, including those
	// during the warm-up.
	Refused     int64
	LastRefusal string
}

// rate returns the throughput in MiB per second.
func (r *loadResult) rate() float64 { return float64(r.Bytes) / (1 << 20) / r.Elapsed.Seconds() }

func (r *loadResult) add(other loadResult) {
	r.Bytes += other.Bytes
	r.Elapsed += other.Elapsed
	r.Refused += other.Refused
	r.LastRefusal = cmp.Or(other.LastRefusal, r.LastRefusal)
}

// sendLoad sends one kind of load to a tenant. After a warm-up, it measures the load for the given
// duration, and prints the loadResult as JSON.
func sendLoad(ctx context.Context, kind, address string, tenant int, duration time.Duration) (err error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	// End the load by cancellation, not by a deadline. The member would know the deadline, and
	// could time out the last requests before this client notices it. Those requests would count as
	// failures.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	n := &noisy{ctx: ctx, clients: load.New(ctx), host: net.JoinHostPort(tenantName(tenant)+"."+cluster.TenantDomain, port)}
	n.web = &http.Client{Transport: &http.Transport{DialContext: cluster.DialAnyName, MaxIdleConnsPerHost: 100}}
	n.conn, err = grpc.NewClient("passthrough:///"+n.host, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, to string) (net.Conn, error) { return cluster.DialAnyName(ctx, "tcp", to) }),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(16<<20),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.ForceCodecV2(counting{encoding.GetCodecV2("proto"), &n.bytes})))
	if err != nil {
		return err
	}
	defer n.conn.Close()
	if err := n.start(kind); err != nil {
		return err
	}
	timeutil.Sleep(ctx, warmUp)
	began, bytes := time.Now(), n.bytes.Load()
	timeutil.Sleep(ctx, duration)
	result := loadResult{Bytes: n.bytes.Load() - bytes, Elapsed: time.Since(began)}
	cancel()
	_ = n.clients.Stop() // ignore the error: noisy.repeat has counted the failed requests
	if err := n.lastRefusal.Load(); err != nil {
		result.Refused, result.LastRefusal = n.refused.Load(), (*err).Error()
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

func (n *noisy) start(kind string) error {
	everything := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	large := &pb.PutRequest{Key: []byte("put"), Value: random(largeBytes)}
	clients := func(sound, broken int) int {
		if strings.HasSuffix(kind, faulty) {
			return sound + broken
		}
		return sound
	}
	switch kind {
	case "ranges":
		n.repeat(32, func(int) error { return n.conn.Invoke(n.ctx, pb.KV_Range_FullMethodName, everything, nil) })
	case "txns", "txns" + faulty: // those of faulty clients are too large for any member
		n.repeat(clients(16, 16), func(i int) error {
			limit := int64(100)
			if i >= 16 {
				limit = 0
			}
			get := &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("s"), RangeEnd: []byte("t"), Limit: limit}}
			txn := &pb.TxnRequest{}
			for range 128 {
				txn.Success = append(txn.Success, &pb.RequestOp{Request: get})
			}
			return n.conn.Invoke(n.ctx, pb.KV_Txn_FullMethodName, txn, nil)
		})
	case "scans": // these read many keys and return none
		filtered := &pb.RangeRequest{Key: []byte("s"), RangeEnd: []byte("t"), MinModRevision: 1 << 60}
		exists := &pb.Compare{Key: []byte("s"), RangeEnd: []byte("t"), Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}
		compares := &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{exists}, 16)}
		n.repeat(16, func(int) error { return n.callAndCount(pb.KV_Range_FullMethodName, filtered, smallKeys<<10) })
		n.repeat(16, func(int) error { return n.callAndCount(pb.KV_Txn_FullMethodName, compares, 16*smallKeys<<10) })
	case "streams", "streams" + faulty: // faulty clients do not read
		n.repeat(clients(200, 200), func(i int) error { return n.stream(pb.KV_RangeStream_FullMethodName, everything, i < 200) })
	case "watches", "watches" + faulty: // each from a revision of its own; faulty clients do not read
		n.repeat(clients(10, 490), func(i int) error {
			create := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true, StartRevision: int64(2 + i%170)}
			req := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
			return n.stream(pb.Watch_Watch_FullMethodName, req, i < 10)
		})
	case "snapshots":
		n.repeat(8, func(int) error { return n.stream(pb.Maintenance_Snapshot_FullMethodName, &pb.SnapshotRequest{}, true) })
	case "gateway":
		list, _ := json.Marshal(&pb.RangeRequest{Key: []byte("l"), RangeEnd: []byte("m"), Limit: 8})
		put, _ := json.Marshal(large)
		n.repeat(32, func(int) error { return n.post("/v3/kv/range", list) })
		n.repeat(32, func(int) error { return n.post("/v3/kv/put", put) })
	case "puts":
		// Encode the request once and reuse it. Encoding it separately for each client would keep
		// this process busy for seconds before its first put.
		encoded, err := proto.Marshal(large)
		if err != nil {
			return err
		}
		n.repeat(300, func(int) error { return n.callAndCount(pb.KV_Put_FullMethodName, mem.SliceBuffer(encoded), largeBytes) })
	default:
		return fmt.Errorf("unknown load %q: use some of %s", kind, allLoads)
	}
	return nil
}

// callAndCount makes a call and, if it succeeds, adds the given number of bytes to the throughput.
// Use it when the size of the response does not reflect how much data the call has read or written.
func (n *noisy) callAndCount(method string, req any, bytes int64) error {
	err := n.conn.Invoke(n.ctx, method, req, nil)
	if err == nil {
		n.bytes.Add(bytes)
	}
	return err
}

// repeat starts clients that send requests until the load ends, and back off after an error.
func (n *noisy) repeat(clients int, request func(client int) error) {
	n.clients.Loop(clients, 0, func(i, _ int) error {
		switch err := request(i); {
		case n.ctx.Err() != nil, err == nil:
		default:
			// Count only rejections for lack of resources. Other errors are expected: the member
			// disconnects clients that do not read, and some transactions ask for too large a
			// response on purpose.
			if status.Code(err) == codes.ResourceExhausted && !strings.Contains(err.Error(), "response is too large") {
				n.refused.Add(1)
				n.lastRefusal.Store(&err)
			}
			timeutil.Sleep(n.ctx, time.Second)
		}
		return nil
	})
}

func (n *noisy) stream(method string, req any, read bool) error {
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	s, err := n.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return err
	}
	if err = s.SendMsg(req); err == nil && !read {
		<-s.Context().Done()
		return s.Context().Err()
	}
	for read := int64(0); err == nil && (read < watchBytes || method != pb.Watch_Watch_FullMethodName); {
		err = s.RecvMsg(&read)
	}
	if err == io.EOF {
		return nil
	}
	return err
}

func (n *noisy) post(path string, body []byte) error {
	req, err := http.NewRequestWithContext(n.ctx, http.MethodPost, "http://"+n.host+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := n.web.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	read, err := io.Copy(io.Discard, resp.Body)
	if resp.StatusCode == http.StatusTooManyRequests {
		return status.Errorf(codes.ResourceExhausted, "%s: %s", path, resp.Status)
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", path, resp.Status)
	}
	n.bytes.Add(read + int64(len(body)))
	return err
}

// counting is a codec that counts the bytes of responses instead of decoding them. It also
// accepts requests that are encoded already.
type counting struct {
	encoding.CodecV2
	bytes *atomic.Int64
}

func (c counting) Marshal(v any) (mem.BufferSlice, error) {
	if encoded, ok := v.(mem.SliceBuffer); ok {
		return mem.BufferSlice{encoded}, nil
	}
	return c.CodecV2.Marshal(v)
}

func (c counting) Unmarshal(data mem.BufferSlice, total any) error {
	if total, ok := total.(*int64); ok {
		*total += int64(data.Len())
	}
	c.bytes.Add(int64(data.Len()))
	return nil
}
