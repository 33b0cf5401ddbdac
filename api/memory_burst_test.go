package api

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A busy gRPC client sends the headers of all its calls before their messages.
func TestBurstOfSmallRequestsWaitsForMemory(t *testing.T) {
	const puts = 1000 // they fit with 16 KiB each, but not with a full window each
	f, budget, conn := smallTenant(t, nil)
	streams := make([]grpc.ClientStream, puts)
	for i := range streams {
		var err error
		streams[i], err = conn.NewStream(t.Context(), &grpc.StreamDesc{}, pb.KV_Put_FullMethodName)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return budget.Sessions.Bytes() >= puts*callBytes || budget.Sessions.Rejected() > 0 }, time.Minute, time.Millisecond)
	for _, s := range streams {
		require.NoError(t, s.SendMsg(&pb.PutRequest{Key: []byte("k")}))
	}
	for _, s := range streams {
		require.NoError(t, s.RecvMsg(&pb.PutResponse{}))
	}
	require.NoError(t, conn.Close())
	f.awaitMemory("all memory is released", isZero)
}

func TestWaitingCallsAreRejectedOnlyIfBufferedBytesExceedMemoryBudget(t *testing.T) {
	for name, c := range map[string]struct{ calls, bytesPerCall, minKept int64 }{
		"large requests":                     {calls: 1000, bytesPerCall: tenantWindow, minKept: 300},
		"tiny requests that fill the budget": {calls: 2048, bytesPerCall: 100, minKept: 2000},
	} {
		synctest.Test(t, func(t *testing.T) {
			account := &memlimit.NewPools(256 << 20).Open().Sessions // it can hold 32 MiB
			ctx, cancel := context.WithCancel(t.Context())
			var b backlog
			var rejected atomic.Int64
			for range c.calls {
				account.Add(callBytes)
				go func() {
					defer account.Add(-callBytes)
					ctx, leave := b.join(ctx, account)
					defer leave()
					<-ctx.Done()
					if context.Cause(ctx) == memlimit.ErrExhausted {
						rejected.Add(1)
					}
				}()
			}
			synctest.Wait()
			require.Equal(t, c.calls*callBytes, account.Bytes(), name)
			for left := c.calls * c.bytesPerCall; left > 0; left -= 32 << 10 {
				b.received(32 << 10)
				synctest.Wait()
			}
			require.LessOrEqual(t, account.Bytes(), int64(33<<20), name)
			require.Positive(t, rejected.Load(), name)
			require.GreaterOrEqual(t, c.calls-rejected.Load(), c.minKept, name)
			cancel()
			synctest.Wait()
			require.Zero(t, account.Bytes(), name)
		})
	}
}

func TestLeaseTimeToLiveSucceedsWhenResponseMemoryIsFull(t *testing.T) {
	f, _, conn := smallTenant(t, nil)
	for {
		a, ok := f.server.responses.Reserve(listBytes, nil)
		if !ok {
			break
		}
		defer a.Release()
	}
	_, err := pb.NewLeaseClient(conn).LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 1})
	require.NoError(t, err)
}

func sized(body []byte) io.Reader { return bytes.NewReader(body) }

// chunked returns a body whose length the HTTP client does not know.
func chunked(body []byte) io.Reader { return io.MultiReader(bytes.NewReader(body)) }

func TestLargeJSONRequestsWaitForMemory(t *testing.T) {
	t.Run("known length", func(t *testing.T) { testJSONBurst(t, 16, 1<<20, sized) })
	t.Run("many of medium size", func(t *testing.T) { testJSONBurst(t, 400, 23<<10, sized) })
	t.Run("chunked", func(t *testing.T) { testJSONBurst(t, 16, 1<<20, chunked) })
}

func TestChunkedJSONRequestsAreRejectedOnlyForTheirSizeOrForMemory(t *testing.T) {
	f, budget, _ := smallTenant(t, nil)
	post := func(path string, size int) *httptest.ResponseRecorder {
		const end = `{"key":"aw=="}`
		w, body := httptest.NewRecorder(), append(bytes.Repeat([]byte(" "), size-len(end)), end...)
		f.server.httpServer.Handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, chunked(body)))
		return w
	}
	f.server.serveHTTP()
	limit := gateway.Factor * int(f.server.memory.maxMessage)
	for _, size := range []int{20, admission.LargeMessage - 1, admission.LargeMessage, limit} {
		require.Equal(t, http.StatusOK, post("/v3/kv/put", size).Code, size)
	}
	require.Contains(t, post("/v3/kv/put", limit+1).Body.String(), "request is too large")
	f.awaitMemory("all memory is released", isZero)

	budget.Sessions.Add(28 << 20) // of 32 MiB
	require.Equal(t, http.StatusTooManyRequests, post("/v3/lock/lock", limit).Code)
}

func TestBurstOfJSONPutsLeavesMemoryForLeases(t *testing.T) {
	const puts = 400
	release := make(chan struct{})
	f, budget, _ := smallTenant(t, func(c *Config) { c.Router = heldPuts{c.Router.(*fakeRouter), release} })
	f.server.serveHTTP()
	body, err := json.Marshal(&pb.PutRequest{Key: []byte("k"), Value: make([]byte, 2<<10)})
	require.NoError(t, err)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer close(release)
	for range puts {
		clients.Go(func() {
			f.server.httpServer.Handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v3/kv/put", bytes.NewReader(body)))
		})
	}
	all := int64(puts * (streamBytes + callBytes + bodyCopies*len(body)))
	require.Eventually(t, func() bool { return budget.Sessions.Bytes() >= all }, time.Minute, time.Millisecond)
	require.False(t, budget.Sessions.Full(memlimit.ForState))
}

func testJSONBurst(t *testing.T, puts, valueBytes int, reader func([]byte) io.Reader) {
	release := make(chan struct{})
	f, budget, _ := smallTenant(t, func(c *Config) { c.Router = heldPuts{c.Router.(*fakeRouter), release} })
	finish := sync.OnceFunc(func() { close(release) })
	defer finish()
	body, err := json.Marshal(&pb.PutRequest{Key: []byte("k"), Value: make([]byte, valueBytes)})
	require.NoError(t, err)
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	var clients sync.WaitGroup
	for range puts {
		clients.Go(func() {
			resp, err := client.Post("http://"+f.addr+"/v3/kv/put", "application/json", reader(body))
			if assert.NoError(t, err) {
				text, _ := io.ReadAll(resp.Body)
				_ = resp.Body.Close()
				assert.Equal(t, http.StatusOK, resp.StatusCode, "%s", text)
			}
		})
	}
	require.Eventually(t, func() bool { return budget.Requests.Stats().Waiting >= min(puts/2, 50) }, time.Minute, time.Millisecond)
	finish()
	clients.Wait()
	f.awaitMemory("all memory is released", isZero)
}

func TestOnlyLongJSONCallsUseTheMemoryForLeases(t *testing.T) {
	f, budget, _ := smallTenant(t, nil)
	for !budget.Sessions.Full(memlimit.ForState) {
		budget.Sessions.Add(1 << 10)
	}
	budget.Sessions.Add(-streamBytes / 2)
	for path, long := range map[string]bool{"/v3/lease/grant": false, "/v3/lock/unlock": false, "/v3/lock/lock": true, "/v3/watch": true} {
		full := !long
		handler := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { full = budget.Sessions.Full(memlimit.ForState) })
		f.server.memory.serveHTTP(handler).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, nil))
		require.Equal(t, long, full, path)
	}
}

func TestLeaseListWaitsForAScanTurn(t *testing.T) {
	tenant := admission.NewHost(1).Tenant()
	_, _, conn := smallTenant(t, func(c *Config) { c.Tenancy.Bulk = tenant })
	var turn *admission.Turn
	for range 2 { // all turns of one CPU
		var err error
		turn, err = tenant.Await(t.Context(), admission.Scan, 1)
		require.NoError(t, err)
	}
	listed := make(chan error, 1)
	go func() {
		_, err := pb.NewLeaseClient(conn).LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
		listed <- err
	}()
	require.Eventually(t, func() bool {
		report := &kvdpb.SeatReport{}
		tenant.Report(report)
		return len(report.Admission) == 1 && report.Admission[0].Reason == "scan"
	}, time.Minute, time.Millisecond)
	turn.Release()
	require.NoError(t, <-listed)
}
