package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// listLimit is the range limit in the list benchmark. It matches the page size of Kubernetes
	// clients.
	listLimit = 500
	// listTimes is the number of range requests from which a median latency is computed.
	listTimes = 100
	// listPause is the pause between the two series of range requests in the list benchmark. The
	// first series runs right after a restart.
	listPause = 10 * time.Second
)

// listSample is the result of one system in one round of the list benchmark.
type listSample struct {
	disk int64 // disk usage of all members, in bytes
	// first is the latency of the first range request after the restart. next is the median latency
	// of the requests that follow it. later is the median latency after listPause.
	first, next, later time.Duration
}

// measureList loads many keys, and measures their disk usage and the latency of listing the first
// page after a restart of all members.
func measureList(ctx context.Context, o *options, r *report, members int) error {
	big := *o
	big.load.keys, big.load.bulk = o.restartKeys, true
	big.systems = o.stores()
	share, err := packed(func(n int) []byte { return document(n, o.load.valueBytes) })
	if err != nil {
		return err
	}
	systems, err := startAll(ctx, &big, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	took, err := sampleRounds(ctx, o, systems, nil, func(_ int, s *system) (listSample, error) { return s.list(ctx, big.load.keys) })
	if err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%d keys on %d members: what a member has on disk once it is at rest, "+
		"and the latency of a range over all keys with limit %d after a restart of all members: "+
		"of the first, of the next %d, and of %d after %v more; medians of %d. "+
		"Values are %d bytes of text like JSON, the same for all systems; deflate leaves %.0f %% of them.\n\n",
		big.load.keys, members, listLimit, listTimes, listTimes, listPause, o.pairs, o.load.valueBytes, 100*share)
	ms := func(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
	b.WriteString(table(systems, took, []column[listSample]{
		{"disk, MB", func(s listSample) float64 { return float64(s.disk) / float64(members) / 1e6 }, true},
		{"first, ms", func(s listSample) float64 { return ms(s.first) }, true},
		{"next, ms", func(s listSample) float64 { return ms(s.next) }, true},
		{"later, ms", func(s listSample) float64 { return ms(s.later) }, true},
	}))
	fmt.Println(b.String())
	r.more = append(r.more, b.String())
	return nil
}

// list measures a system's disk usage, restarts its members, and times range requests for the first
// page of keys.
func (s *system) list(ctx context.Context, keys int) (out listSample, err error) {
	if err := s.settle(ctx); err != nil {
		return out, err
	}
	if out.disk, err = s.disk(); err != nil {
		return out, err
	}
	if _, err := s.restart(ctx, keys, true); err != nil {
		return out, fmt.Errorf("restart: %w", err)
	}
	cli, err := s.cluster.Client(s.cluster.Members[0])
	if err != nil {
		return out, err
	}
	defer cli.Close()
	// Send one read to establish the connection before measuring. The restart check has already
	// read this key, so this read loads nothing new into a cache.
	if _, err := cli.Get(ctx, string(benchKey(0))); err != nil {
		return out, err
	}
	if out.first, err = listOnce(ctx, cli, keys); err != nil {
		return out, err
	}
	if out.next, err = listOften(ctx, cli, keys); err != nil {
		return out, err
	}
	select {
	case <-time.After(listPause):
	case <-ctx.Done():
		return out, ctx.Err()
	}
	out.later, err = listOften(ctx, cli, keys)
	return out, err
}

// listOften returns the median latency of listTimes sequential ranges.
func listOften(ctx context.Context, cli *clientv3.Client, keys int) (time.Duration, error) {
	var all []time.Duration
	for range listTimes {
		d, err := listOnce(ctx, cli, keys)
		if err != nil {
			return 0, err
		}
		all = append(all, d)
	}
	return median(all), nil
}

// listOnce times a request for the first page of all keys, as a paginating client sends it. The
// response also includes the total key count.
func listOnce(ctx context.Context, cli *clientv3.Client, keys int) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	began := time.Now()
	resp, err := cli.Get(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithLimit(listLimit))
	took := time.Since(began)
	if err != nil {
		return 0, fmt.Errorf("listing keys: %w", err)
	}
	if len(resp.Kvs) != listLimit || resp.Count < int64(keys) {
		return 0, fmt.Errorf("listing keys: %d of %d, %d of %d expected", len(resp.Kvs), resp.Count, listLimit, keys)
	}
	return took, nil
}
