package usage

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/peer"
)

func TestPrefixGroupsKeysByLeadingSegments(t *testing.T) {
	for key, want := range map[string]string{
		"/registry/pods/default/a": "/registry/pods/",
		"app/users/17":             "app/users/",
		"app/users":                "app/",
		"user:17:name":             "user:17:",
		"key000123":                "key",
		"hello":                    "hello",
		"17":                       "17",
		"/":                        "/",
		"":                         "",
		strings.Repeat("x", 100):   strings.Repeat("x", maxPrefix),
	} {
		require.Equal(t, want, string(Prefix([]byte(key))), key)
	}
}

func from(address string) context.Context {
	addr, _ := net.ResolveTCPAddr("tcp", address)
	return peer.NewContext(context.Background(), &peer.Peer{Addr: addr})
}

func put(key string) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key)} }

func TestSamplerCountsEveryRequestUnderLowLoad(t *testing.T) {
	var s BusySampler
	begin := time.Now()
	s.tick(begin)
	for i := range 40 {
		s.Note(from("10.0.0.1:1000"), put(fmt.Sprintf("/a/b/%d", i)))
	}
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k1")}}}
	for port := range 8 {
		s.Note(from(fmt.Sprintf("10.0.0.2:%d", 2000+port)), &pb.TxnRequest{Success: []*pb.RequestOp{get}})
	}
	s.Note(context.Background(), &pb.TxnRequest{})
	s.tick(begin.Add(2 * time.Second))
	prefixes, clients := s.Busiest(10)
	require.Len(t, prefixes, 2)
	require.Equal(t, "/a/b/", string(prefixes[0].Prefix))
	require.InDelta(t, 10, prefixes[0].Traffic.Writes, 0.001, "half of the 20 a second, for the time before")
	require.Equal(t, "k", string(prefixes[1].Prefix))
	require.InDelta(t, 2, prefixes[1].Traffic.Reads, 0.001)
	require.Len(t, clients, 2)
	require.Equal(t, "10.0.0.1", clients[0].Address)
	require.Equal(t, "10.0.0.2", clients[1].Address)
	prefixes, _ = s.Busiest(1)
	require.Len(t, prefixes, 1)
	for i := range 20 {
		s.tick(begin.Add(time.Duration(4+2*i) * time.Second))
	}
	prefixes, clients = s.Busiest(10)
	require.Empty(t, prefixes)
	require.Empty(t, clients)
	require.Empty(t, s.mu.prefixes)
}

func TestSamplerEstimatesRatesFromSampleUnderHighLoad(t *testing.T) {
	var s BusySampler
	begin := time.Now()
	s.tick(begin)
	const requests = 400_000
	ctx := from("10.0.0.1:1000")
	for i := range requests {
		if i%4 == 0 {
			s.Note(ctx, put(fmt.Sprint(string(rune('A'+i%5000)), "/x/")))
		} else {
			s.Note(ctx, put("busy/one/x"))
		}
	}
	require.Greater(t, s.mask.Load(), uint32(15), "few of them are looked at")
	require.LessOrEqual(t, len(s.mu.prefixes), maxEntries)
	s.tick(begin.Add(2 * time.Second))
	prefixes, clients := s.Busiest(1)
	require.Equal(t, "busy/one/", string(prefixes[0].Prefix))
	require.InEpsilon(t, 0.75*requests/4, prefixes[0].Traffic.Writes, 0.3)
	require.InEpsilon(t, requests/4, clients[0].Traffic.Writes, 0.3)
	for i := range 30 {
		s.tick(begin.Add(time.Duration(4+2*i) * time.Second))
	}
	require.Zero(t, s.mask.Load(), "all are looked at again")
}

func BenchmarkNote(b *testing.B) {
	var s BusySampler
	ctx, req := from("10.0.0.1:1000"), put("/registry/pods/default/a")
	for b.Loop() {
		s.Note(ctx, req)
	}
}

// BenchmarkCounters measures the cost per request of sampling and heat recording, at 100,000
// requests per second.
func BenchmarkCounters(b *testing.B) {
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	recorder := newHeatMap(time.Now())
	go recorder.Run(ctx)
	s := BusySampler{Seen: func(key []byte, write bool, weight float64, client, user string) {
		recorder.Add(key, write, weight, Client{Address: client, User: user})
	}}
	caller, now, n := from("10.0.0.1:1000"), time.Now(), 0
	requests := make([]*pb.PutRequest, 1<<16)
	for i := range requests {
		requests[i] = put(fmt.Sprintf("/registry/pods/default/%d", i*7919%len(requests)))
	}
	for b.Loop() {
		if n%200_000 == 0 {
			s.tick(now)
			now = now.Add(2 * time.Second)
		}
		s.Note(caller, requests[n%len(requests)])
		n++
	}
}
