package usage

import (
	"bytes"
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The sampler finds the key prefixes and clients that put the most load on a member.
//
// It samples the KV requests that clients send to this member, and inspects all of them while
// traffic is low. Memory and CPU cost are bounded: a request that is not sampled costs one random
// number, and at most a few hundred requests per second are sampled.
//
// It must never store a value, or any part of a key beyond its prefix.

const (
	// tickEvery is how often rates are computed.
	tickEvery = 2 * time.Second
	// targetSamples is the approximate number of requests to sample in each tickEvery interval.
	targetSamples = 500
	// maxEntries is how many prefixes, and how many clients, are remembered.
	maxEntries = 512
	// dropCandidates is how many entries compete to be dropped for a new one.
	dropCandidates = 32
	// minRate is the rate per second below which an entry is dropped.
	minRate = 0.05
)

// BusySampler counts requests by prefix, client and user. The zero value samples all requests.
type BusySampler struct {
	// Seen, if set, is called with the first key of each sampled request, the number of requests
	// that the sample represents, and the client's host and user name, which are empty if unknown.
	// It must be set before the first request, and must not keep the key.
	Seen func(key []byte, write bool, weight float64, client, user string)

	// User, if set, returns the user of a sampled request, or "". It must be set before the first
	// request.
	User func(ctx context.Context) string

	// A request is sampled if a random number ANDed with mask is zero. Each sample therefore
	// represents mask+1 requests.
	mask atomic.Uint32

	mu struct {
		sync.Mutex
		prefixes, clients, users ratesByName
		// notes counts the samples since the rates were last computed. The field last is the time
		// of that computation.
		notes int
		last  time.Time
	}
}

// rates holds the traffic of one prefix, client or user, as [reads, writes] pairs. The field now
// counts the requests since the rates were last computed. The field before holds the smoothed rates
// per second from that computation.
type rates struct{ now, before [2]float64 }

func (r *rates) weight() float64 { return r.now[0] + r.now[1] + r.before[0] + r.before[1] }

type ratesByName map[string]*rates

// Note is called for every KV request. It counts the request if the request is picked as a sample.
func (s *BusySampler) Note(ctx context.Context, req any) {
	mask := s.mask.Load()
	if mask != 0 && rand.Uint32()&mask != 0 {
		return
	}
	key, write := subject(req)
	if key == nil {
		return
	}
	weight := float64(mask) + 1
	user := ""
	if s.User != nil {
		user = s.User(ctx)
	}
	from := client(ctx)
	s.note(Prefix(key), from, user, write, weight)
	if s.Seen != nil {
		s.Seen(key, write, weight, from, user)
	}
}

// subject returns the first key of a request, and whether the request writes.
func subject(req any) (key []byte, write bool) {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return r.Key, false
	case *pb.PutRequest:
		return r.Key, true
	case *pb.DeleteRangeRequest:
		return r.Key, true
	case *pb.TxnRequest:
		write = !check.ReadOnly(r)
		for _, op := range append(r.Success[:len(r.Success):len(r.Success)], r.Failure...) {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				return o.RequestRange.GetKey(), write
			case *pb.RequestOp_RequestPut:
				return o.RequestPut.GetKey(), write
			case *pb.RequestOp_RequestDeleteRange:
				return o.RequestDeleteRange.GetKey(), write
			}
		}
		if len(r.Compare) > 0 {
			return r.Compare[0].Key, write
		}
	}
	return nil, false
}

// client returns the host that a request came from, or "" for a request from this member itself.
func client(ctx context.Context) string {
	from := Remote(ctx)
	if host, _, err := net.SplitHostPort(from); err == nil {
		return host
	}
	return from
}

// Remote is the address that a request comes from; see package reqctx.
func Remote(ctx context.Context) string { return reqctx.RemoteAddress(ctx) }

func (s *BusySampler) note(prefix []byte, client, user string, write bool, weight float64) {
	column := 0
	if write {
		column = 1
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.prefixes == nil {
		s.mu.prefixes, s.mu.clients, s.mu.users = ratesByName{}, ratesByName{}, ratesByName{}
	}
	s.mu.prefixes.add(string(prefix), column, weight)
	if client != "" {
		s.mu.clients.add(client, column, weight)
	}
	if user != "" {
		s.mu.users.add(user, column, weight)
	}
	if s.mu.notes++; s.mu.notes >= 2*targetSamples {
		s.mu.notes = 0
		s.mask.Store(s.mask.Load()<<1 | 1)
	}
}

func (t ratesByName) add(name string, column int, weight float64) {
	r := t[name]
	if r == nil {
		if len(t) >= maxEntries {
			t.dropLeast()
		}
		r = &rates{}
		t[name] = r
	}
	r.now[column] += weight
}

// dropLeast drops the least busy of some entries, because comparing all would delay the request.
func (t ratesByName) dropLeast() {
	least, weight, seen := "", -1.0, 0
	for name, r := range t {
		if w := r.weight(); weight < 0 || w < weight {
			least, weight = name, w
		}
		if seen++; seen == dropCandidates {
			break
		}
	}
	delete(t, least)
}

// Run recomputes the request rates periodically until ctx is canceled.
func (s *BusySampler) Run(ctx context.Context) {
	tick := time.NewTicker(tickEvery)
	defer tick.Stop()
	s.tick(time.Now())
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			s.tick(now)
		}
	}
}

func (s *BusySampler) tick(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	past := now.Sub(s.mu.last).Seconds()
	first := s.mu.last.IsZero()
	s.mu.last = now
	if first || past <= 0 {
		return
	}
	if mask := s.mask.Load(); s.mu.notes < targetSamples/4 && mask > 0 {
		s.mask.Store(mask >> 1)
	}
	s.mu.notes = 0
	for _, t := range []ratesByName{s.mu.prefixes, s.mu.clients, s.mu.users} {
		for name, r := range t {
			for i := range r.now {
				// Averaging with the old rate smooths the noise of a small sample.
				r.before[i] = (r.before[i] + r.now[i]/past) / 2
				r.now[i] = 0
			}
			if r.weight() < minRate {
				delete(t, name)
			}
		}
	}
}

// Busiest returns the n key prefixes and the n clients with the highest recent request rates.
func (s *BusySampler) Busiest(n int) (prefixes []*kvdpb.PrefixTraffic, clients []*kvdpb.ClientTraffic) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range s.mu.prefixes.first(n) {
		prefixes = append(prefixes, &kvdpb.PrefixTraffic{Prefix: []byte(name), Traffic: s.mu.prefixes[name].traffic()})
	}
	for _, name := range s.mu.clients.first(n) {
		clients = append(clients, &kvdpb.ClientTraffic{Address: name, Traffic: s.mu.clients[name].traffic()})
	}
	return prefixes, clients
}

// Users returns the n users with the highest recent request rates.
func (s *BusySampler) Users(n int) (users []*kvdpb.UserTraffic) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range s.mu.users.first(n) {
		users = append(users, &kvdpb.UserTraffic{User: name, Traffic: s.mu.users[name].traffic()})
	}
	return users
}

func (r *rates) traffic() *kvdpb.Traffic {
	return &kvdpb.Traffic{Reads: r.before[0], Writes: r.before[1]}
}

// first returns the n names with the highest rates.
func (t ratesByName) first(n int) []string {
	names := make([]string, 0, len(t))
	for name, r := range t {
		if r.before[0]+r.before[1] > 0 {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, func(a, b string) int {
		x, y := t[a].before, t[b].before
		return cmp.Or(cmp.Compare(y[0]+y[1], x[0]+x[1]), cmp.Compare(a, b))
	})
	return names[:min(n, len(names))]
}

// maxPrefix is the maximum length of a prefix in bytes.
const maxPrefix = 64

// Prefix returns the prefix that a key is counted under. It depends only on the key, so all members
// agree. It ends at the second separator (a slash or colon, ignoring a leading one), or else at the
// only separator, or else before the first digit. Otherwise it is the whole key.
func Prefix(key []byte) []byte {
	end, separators := 0, 0
	for i, c := range key[:min(len(key), maxPrefix)] {
		if i == 0 || (c != '/' && c != ':') {
			continue
		}
		end = i + 1
		if separators++; separators == 2 {
			break
		}
	}
	if end == 0 {
		end = bytes.IndexAny(key, "0123456789")
	}
	if end <= 0 {
		end = len(key)
	}
	return key[:min(end, maxPrefix)]
}
