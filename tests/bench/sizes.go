package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	// sizeClients and sizeConns are the numbers of concurrent clients and of connections in the
	// benchmarks that compare value sizes.
	sizeClients = 100
	sizeConns   = 10
	// sizesBytes limits the total size of the values that are preloaded into the store, for each
	// value size that is benchmarked.
	sizesBytes = 64 << 20
	// Values of largeBytes or more are benchmarked with only largeClients clients. With a hundred
	// clients, each put would take seconds in both etcd and kvd. For these values, the warm-up and
	// the measurement are longer by the factor largeTimes.
	largeBytes   = 1 << 20
	largeClients = 10
	largeTimes   = 2
	// maxValueBytes is the largest value that fits within the members' request size limit.
	maxValueBytes = 1_500_000
)

// valueSizes parses the value of the -sizes flag.
func valueSizes(list string) (all []int, err error) {
	for text := range strings.SplitSeq(list, ",") {
		n, err := humanize.ParseBytes(text)
		if err != nil || n < 1 || n > maxValueBytes {
			return nil, fmt.Errorf("-sizes: %q is not a size from 1 to %s", text, humanize.Bytes(maxValueBytes))
		}
		all = append(all, int(n))
	}
	return all, nil
}

// measureSizes measures puts with several value sizes. Each size gets a fresh cluster, so that
// background work from one size does not affect the next. The repeated measurements of one size
// share a cluster. Work that a store postpones during one measurement therefore still counts in its
// next one.
func measureSizes(ctx context.Context, o *options, r *report, members int) error {
	for _, size := range o.sizes {
		sized := *o
		sized.load.valueBytes, sized.load.versions = size, 1
		sized.load.values = objects(size)
		sized.load.keys = min(o.load.keys, max(leastKeys, sizesBytes/size))
		clients := sizeClients
		if size >= largeBytes {
			clients = largeClients
			sized.load.warmup *= largeTimes
			sized.load.duration *= largeTimes
		}
		share, err := packed(func(n int) []byte { return sized.load.values[n%len(sized.load.values)] })
		if err != nil {
			return err
		}
		name := humanize.Bytes(uint64(size))
		fmt.Printf("%d keys, values of %s, of which deflate leaves %.0f %%, %v per run\n",
			sized.load.keys, name, 100*share, sized.load.duration.Round(time.Millisecond))
		puts := cell{op: "put", clients: clients, conns: sizeConns, members: members, size: name}
		if err := measureCells(ctx, &sized, r, members, []cell{puts}); err != nil {
			return err
		}
	}
	return nil
}
