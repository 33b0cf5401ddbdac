package contention

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/traffic"
)

const (
	clients = 256
	// firstClientID is the ID of this package's first client in the recorded history. It is above
	// the IDs of all other clients.
	firstClientID = 1000
	// interval is the time between a client's actions. It keeps the history small enough to check.
	// The clients tick together, so their requests arrive in bursts.
	interval = 100 * time.Millisecond
)

// Connection is a client connection and the name of its member.
type Connection struct {
	Member string
	Client *clientv3.Client
}

// shared is the state that the clients compete for.
type shared struct {
	mix      Mix
	traffic  *traffic.Traffic
	leaseIDs atomic.Int64
	// leases holds the IDs of the most recently granted shared leases. These leases may already
	// have expired or been revoked.
	leases [3]atomic.Int64
	// holders counts the holders of each lock.
	holders   [2]atomic.Int32
	succeeded atomic.Int64
}

type client struct {
	*traffic.Client
	*shared
	conn *clientv3.Client
	// modified is the last revision that the client saw of each key.
	modified map[string]int64
	// violation is set if the client itself saw a broken guarantee that the recorded history cannot
	// show, such as a lock with two holders.
	violation error
}

// Run runs the clients until stop is closed, and returns how many of their actions succeeded.
// Failed requests are not errors.
func Run(ctx context.Context, t *traffic.Traffic, conns []Connection, mix Mix, seed uint64, stop <-chan struct{}) (int64, error) {
	s := &shared{mix: mix, traffic: t}
	errs := make([]error, clients)
	var wg sync.WaitGroup
	for i := range clients {
		conn, id := conns[i%len(conns)], firstClientID+i
		c := &client{shared: s, conn: conn.Client, modified: map[string]int64{},
			Client: t.Client(id, conn.Member, conn.Client, rand.New(rand.NewPCG(seed, uint64(id))))}
		wg.Go(func() { errs[i] = c.run(ctx, stop) })
	}
	wg.Wait()
	return s.succeeded.Load(), errors.Join(append(errs, revokeLockLeases(ctx, conns[0].Client))...)
}

func (c *client) run(ctx context.Context, stop <-chan struct{}) error {
	deck, tick := c.mix.deck(), time.Tick(interval)
	for c.violation == nil {
		<-tick
		select {
		case <-stop:
			return nil
		default:
		}
		limited, cancel := c.limit(ctx)
		if c.do(limited, deck[c.Rand.IntN(len(deck))]) == nil {
			c.succeeded.Add(1)
		}
		cancel()
	}
	return c.violation
}

// limit returns the context for one action. For Mix.GiveUpPercent of the actions, the context ends
// early, either by a deadline or by cancellation. Both are tested, because the server knows a
// deadline in advance but learns of a cancellation only when it happens.
func (c *client) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.Rand.IntN(100) >= c.mix.GiveUpPercent {
		return context.WithTimeout(ctx, traffic.Timeout)
	}
	after := time.Duration(c.Rand.Int64N(int64(c.mix.GiveUpWithin)))
	if c.Rand.IntN(2) == 0 {
		return context.WithTimeout(ctx, after)
	}
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(after, cancel)
	return ctx, cancel
}
