package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/pods"
)

// podTimeout limits one write with all its retries.
const podTimeout = 2 * time.Minute

// podWriter sends the writes of package pods. It repeats a failed write, as Kubernetes' controllers
// do, unless the write was rejected for lack of space.
type podWriter struct {
	cli     *clientv3.Client
	clients int
	next    func() (pods.Write, bool)
	stop    func()
	// onPut, if set, is called for each acknowledged put.
	onPut func(revision int64, key, value []byte)

	bytes, writes, retries atomic.Int64
	latency                load.Recorder
}

// newPodWriter returns a writer of pods.Writes(live). The caller must call stop.
func newPodWriter(cli *clientv3.Client, clients, live int) *podWriter {
	w := &podWriter{cli: cli, clients: max(clients, 1)}
	w.next, w.stop = iter.Pull(pods.Writes(live))
	return w
}

// run writes until done returns true. A positive rate limits the writes per second.
func (w *podWriter) run(ctx context.Context, rate int, done func() bool) error {
	clients, running := errgroup.WithContext(ctx)
	// The writes of one pod share a queue, which keeps them in order.
	queues := make([]chan pods.Write, w.clients)
	for i := range queues {
		queues[i] = make(chan pods.Write, 8)
		clients.Go(func() error {
			var key string
			var value []byte
			for write := range queues[i] {
				key, value = write.Encode(value[:0])
				if err := w.send(running, key, value); err != nil {
					return fmt.Errorf("writing %s after %.2f GB: %w", key, gigabytes(w.bytes.Load()), err)
				}
			}
			return nil
		})
	}
	for n, began := 0, time.Now(); running.Err() == nil && !done(); n++ {
		if rate > 0 {
			timeutil.Sleep(running, time.Duration(n)*time.Second/time.Duration(rate)-time.Since(began))
		}
		write, _ := w.next()
		select {
		case queues[write.Pod%w.clients] <- write:
		case <-running.Done():
		}
	}
	for _, queue := range queues {
		close(queue)
	}
	return errors.Join(clients.Wait(), ctx.Err())
}

// send puts a key, or deletes it if the value is empty.
func (w *podWriter) send(ctx context.Context, key string, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, podTimeout)
	defer cancel()
	op, began := clientv3.OpPut(key, string(value)), time.Now()
	if len(value) == 0 {
		op = clientv3.OpDelete(key)
	}
	response, err := w.cli.Do(ctx, op)
	for err != nil {
		if errors.Is(err, rpctypes.ErrNoSpace) || !timeutil.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
		if n := w.retries.Add(1); n&(n-1) == 0 {
			logf("failed write number %d: %v", n, err)
		}
		response, err = w.cli.Do(ctx, op)
	}
	w.writes.Add(1)
	w.bytes.Add(int64(len(key) + len(value)))
	if w.onPut != nil && op.IsPut() {
		w.onPut(response.Put().Header.Revision, []byte(key), value)
	}
	return w.latency.Done(began, nil)
}

// stage writes until the given total size, and returns the writes per second.
func (w *podWriter) stage(ctx context.Context, rate int, total int64) (perSecond float64, err error) {
	before, began := w.writes.Load(), time.Now()
	err = w.run(ctx, rate, func() bool { return w.bytes.Load() >= total })
	return float64(w.writes.Load()-before) / time.Since(began).Seconds(), err
}

func gigabytes(bytes int64) float64 { return float64(bytes) / 1e9 }
