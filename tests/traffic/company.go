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

// Company is the clients, watches and latency control that run while a cluster is being operated.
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

// Accompany starts a client on each connection, which sends one request per pace, and watches all
// keys on the first two connections. The seed determines the requests. dir must be on the members'
// disk.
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

// Rest stops the clients. The watches continue.
func (c *Company) Rest() {
	close(c.done)
	c.working.Wait()
}

// Verdict summarizes a run and its longest wait.
type Verdict struct {
	history.Report
	Watches int
	// Seen is the longest wait as clients saw it, Late how late the control was meanwhile, and
	// Longest the longest wait without the machine's share.
	Seen, Late, Longest time.Duration
	// Slowest is the request that Seen is about.
	Slowest string
}

func (v Verdict) String() string {
	return fmt.Sprintf("%d operations (%d refused, %d unknown), %d revisions, %d watches; the longest wait was "+
		"%v (%s), while the control was %v late; without the machine's share it was %v",
		v.Operations, v.Refused, v.Unknown, v.Revisions, v.Watches, v.Seen.Round(time.Millisecond),
		v.Slowest, v.Late.Round(time.Millisecond), v.Longest.Round(time.Millisecond))
}

// Judge judges everything, once the clients rest; complete is as in Watchers.Judge.
func (c *Company) Judge(complete bool) (v Verdict, err error) {
	waited := c.waits(&v)
	var told error
	v.Report, v.Watches, told = c.Watchers.Judge(complete)
	return v, errors.Join(c.control.err(), waited, told)
}

// Close stops the watches and the control.
func (c *Company) Close() {
	c.Watchers.Close()
	c.cancel()
}
