package traffic

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
)

// Company is the background load that runs while a test operates on a cluster. It consists of
// clients whose requests are recorded, watches, and a probe that measures the test machine's own
// scheduling and disk delays.
type Company struct {
	*Traffic
	Watchers *Watchers

	control *control
	done    chan struct{}
	working sync.WaitGroup
	cancel  context.CancelFunc

	mu struct {
		sync.Mutex
		strikes []*Strike
	}
}

// Accompany starts the background load: one client on each connection, and a watch of all keys on
// each of the first two connections. pace is the interval between a client's requests, and the seed
// determines the requests.
//
// Accompany also measures the machine's disk delays by syncing a file in dir, so dir must be on the
// same disk as the members' data.
func Accompany(ctx context.Context, dir string, conns []*clientv3.Client, seed uint64, pace time.Duration) (*Company, error) {
	t := New()
	c := &Company{Traffic: t, done: make(chan struct{})}
	ctx, c.cancel = context.WithCancel(ctx)
	var err error
	if c.control, err = t.control(ctx, dir); err != nil {
		c.cancel()
		return nil, err
	}
	var names []string
	for i, conn := range conns {
		names = append(names, fmt.Sprint("anybody", i))
		one := t.Client(i, names[i], conn, rand.New(rand.NewPCG(seed, uint64(10+i))))
		c.working.Go(func() { one.Work(c.done, pace) })
	}
	watching := min(2, len(conns))
	c.Watchers = t.Watch(ctx, Begin, End, conns[:watching], names[:watching])
	c.working.Go(func() { c.Watchers.Come(ctx, c.done, rand.New(rand.NewPCG(seed, 2))) })
	return c, nil
}

// Rest stops the clients' requests. The watches keep running.
func (c *Company) Rest() {
	close(c.done)
	c.working.Wait()
}

// Verdict holds the statistics of a checked run, and its worst request latencies.
type Verdict struct {
	history.Report
	Watches int
	// Seen is the longest request latency that was measured outside of a fault. Late is the
	// scheduling and disk delay of the test machine itself during that request. Longest is the
	// longest latency of any request after subtracting the machine's own delays.
	Seen, Late, Longest time.Duration
	// Slowest describes the request that took longest. The field Seen holds its latency.
	Slowest string
}

func (v Verdict) String() string {
	return fmt.Sprintf("%d operations (%d refused, %d unknown), %d revisions, %d watches; the longest wait was "+
		"%v (%s), while the control was %v late; without the machine's share it was %v",
		v.Operations, v.Refused, v.Unknown, v.Revisions, v.Watches, v.Seen.Round(time.Millisecond),
		v.Slowest, v.Late.Round(time.Millisecond), v.Longest.Round(time.Millisecond))
}

// Judge checks the recorded history, the watches and the request latencies. Call it after
// [Company.Rest] has stopped the clients. Pass true if every watch had time to catch up; see
// [Watchers.Judge].
func (c *Company) Judge(complete bool) (v Verdict, err error) {
	waited := c.checkLatencies(&v)
	var told error
	v.Report, v.Watches, told = c.Watchers.Judge(complete)
	return v, errors.Join(c.control.err(), waited, told)
}

// Close stops the watches and the probe that measures machine delays.
func (c *Company) Close() {
	c.Watchers.Close()
	c.cancel()
}
