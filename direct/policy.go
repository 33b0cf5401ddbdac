package direct

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/roundrobin"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"

	"github.com/kvd-io/kvd/proto/servedby"
)

const policyName = "kvd_owner_first"

// silenceTimeout is how long a member with pending requests may be silent before new requests for
// its shards go elsewhere.
const silenceTimeout = time.Second

func init() { balancer.Register(policy{}) }

// policy is a gRPC load balancing policy that sends each request to the owner of its keys. The
// round_robin policy still manages the connections, and routes all other calls.
type policy struct{}

// Name implements balancer.Builder.
func (policy) Name() string { return policyName }

// Build implements balancer.Builder.
func (policy) Build(cc balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	c := &conns{ClientConn: cc}
	c.all.Store(&[]*conn{})
	return balancer.Get(roundrobin.Name).Build(c, opts)
}

// conn is a connection to an endpoint.
type conn struct {
	balancer.SubConn
	ready atomic.Bool
	// member is the ID of the member at this endpoint, or 0 if unknown. mute is set if the server
	// does not report its member ID, as with etcd. tried is set while a request is in flight to
	// learn the ID.
	member      atomic.Uint64
	mute, tried atomic.Bool
	// waiting counts the requests in flight. heard is the time of the last response or, if later,
	// the time when waiting last rose from zero.
	waiting, heard atomic.Int64
}

// changed tracks the connection's state. It forgets the member's identity, because a different
// member may be at the endpoint after a reconnect.
func (c *conn) changed(s connectivity.State) {
	if ready := s == connectivity.Ready; c.ready.Swap(ready) != ready {
		c.member.Store(0)
		c.mute.Store(false)
		c.tried.Store(false)
	}
}

// silent reports whether requests are in flight and no response has arrived for silenceTimeout.
func (c *conn) silent(now time.Duration) bool {
	return c.waiting.Load() > 0 && now-time.Duration(c.heard.Load()) > silenceTimeout
}

// conns wraps the ClientConn that round_robin uses, to track the connections that it creates.
type conns struct {
	balancer.ClientConn
	// all lists the connections. The slice is replaced and never modified, so readers need no lock.
	all atomic.Pointer[[]*conn]
	mu  sync.Mutex
}

// NewSubConn implements balancer.ClientConn.
func (c *conns) NewSubConn(addrs []resolver.Address, opts balancer.NewSubConnOptions) (balancer.SubConn, error) {
	n, listen := &conn{}, opts.StateListener
	opts.StateListener = func(s balancer.SubConnState) {
		n.changed(s.ConnectivityState)
		if s.ConnectivityState == connectivity.Shutdown {
			c.change(func(all []*conn) []*conn {
				return slices.DeleteFunc(all, func(o *conn) bool { return o == n })
			})
		}
		if listen != nil {
			listen(s)
		}
	}
	//lint:ignore SA1019 what goes away is a connection with several addresses, not the method
	sub, err := c.ClientConn.NewSubConn(addrs, opts)
	if err != nil {
		return nil, err
	}
	n.SubConn = sub
	c.change(func(all []*conn) []*conn { return append(all, n) })
	return sub, nil
}

func (c *conns) change(f func([]*conn) []*conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := f(slices.Clone(*c.all.Load()))
	c.all.Store(&next)
}

// UpdateState implements balancer.ClientConn.
func (c *conns) UpdateState(s balancer.State) {
	s.Picker = &picker{turn: s.Picker, conns: c}
	c.ClientConn.UpdateState(s)
}

// picker chooses the connection of each call.
type picker struct {
	// turn is the picker of the round_robin policy.
	turn  balancer.Picker
	conns *conns
}

// Pick implements balancer.Picker.
func (p *picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	q, ok := info.Ctx.Value(requestKey{}).(*request)
	if !ok {
		return p.turn.Pick(info)
	}
	// gRPC picks again if the chosen connection closed before the request was sent. In that case,
	// fall back to round robin.
	if !q.directed {
		if c := p.conns.to(q); c != nil {
			q.directed = true
			q.enter(c)
			return q.queryRoute(balancer.PickResult{SubConn: c.SubConn}), nil
		}
	}
	res, err := p.turn.Pick(info)
	if err != nil {
		return res, err
	}
	q.enter(p.conns.of(res.SubConn))
	return q.queryRoute(res), nil
}

// of finds the connection that round_robin chose.
func (c *conns) of(sub balancer.SubConn) *conn {
	for _, n := range *c.all.Load() {
		if n.SubConn == sub {
			return n
		}
	}
	return nil
}

// to returns a usable connection to the owner of a request's keys, or nil. If no connection is
// known to lead to the owner, it tries a connection whose member ID is still unknown. Only one
// request at a time may try such a connection.
func (c *conns) to(q *request) *conn {
	if q.route == nil || !q.whole {
		return nil
	}
	var unknown *conn
	for _, n := range *c.all.Load() {
		member := n.member.Load()
		switch {
		case !n.ready.Load() || member != 0 && member != q.route.owner || n.silent(q.began):
		case member != 0:
			return n
		case !n.mute.Load():
			unknown = n
		}
	}
	if unknown != nil && unknown.tried.CompareAndSwap(false, true) {
		return unknown
	}
	return nil
}

// enter records that the request is now in flight on the connection c. c is nil if the connection
// is unknown.
func (q *request) enter(c *conn) {
	q.leave(false)
	q.conn = c
	if c != nil && c.waiting.Add(1) == 1 {
		c.heard.Store(int64(q.began))
	}
}

// leave records that the request is no longer in flight on its connection.
func (q *request) leave(answered bool) {
	if q.conn == nil {
		return
	}
	if answered {
		q.conn.heard.Store(int64(q.routes.now()))
	}
	q.conn.waiting.Add(-1)
	q.conn = nil
}

// queryRoute adds metadata to a request that asks the server which member executed it (see package
// servedby). It does so only if the client needs to learn the connection's member ID, or to learn
// or revalidate the route.
func (q *request) queryRoute(res balancer.PickResult) balancer.PickResult {
	c := q.conn
	switch {
	case c == nil || c.mute.Load():
		return res
	case c.member.Load() == 0, q.route == nil, q.route.due(q.began):
	default:
		return res
	}
	res.Metadata = metadata.Join(res.Metadata, servedby.Request())
	done := res.Done
	res.Done = func(d balancer.DoneInfo) {
		if done != nil {
			done(d)
		}
		switch m := servedby.FromTrailer(d.Trailer); {
		case m != nil:
			c.member.Store(m.GatewayMemberId)
			q.routes.learn(m, q.began)
		case d.Err == nil && d.BytesReceived:
			c.mute.Store(true)
		}
		c.tried.Store(false)
	}
	return res
}
