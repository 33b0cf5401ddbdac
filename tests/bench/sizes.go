package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	// sizeClients is how many clients put values at a time in the sizes cells, sizeConns how many
	// connections they have.
	sizeClients = 100
	sizeConns   = 10
	// sizesBytes bounds what is loaded before values of one size are put.
	sizesBytes = 64 << 20
	// Values of largeBytes have fewer clients, since a hundred of them would wait for seconds in
	// any store, and are measured largeTimes as long.
	largeBytes   = 1 << 20
	largeClients = 10
	largeTimes   = 2
	// mostValueBytes is what a member takes in one request with the settings that it has here.
	mostValueBytes = 1_500_000
)

// valueSizes reads the list that -sizes is given.
func valueSizes(list string) (all []int, err error) {
	for text := range strings.SplitSeq(list, ",") {
		n, err := humanize.ParseBytes(text)
		if err != nil || n < 1 || n > mostValueBytes {
			return nil, fmt.Errorf("-sizes: %q is not a size from 1 to %s", text, humanize.Bytes(mostValueBytes))
		}
		all = append(all, int(n))
	}
	return all, nil
}

// measureSizes measures puts of values of several sizes. Each size has members of its own: what was
// written in one size would otherwise have to be cleaned up while the next one is measured. What a
// store puts off within its turn it still has to do in its next one.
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
