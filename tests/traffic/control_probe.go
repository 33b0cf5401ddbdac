package traffic

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

const (
	// probeInterval is the pause between two measurements of the machine's delays.
	probeInterval = 10 * time.Millisecond
	// normalProbeTime is how long a healthy machine takes to wake the probe's goroutine and sync
	// its file. Only time beyond this counts as a delay.
	normalProbeTime = 10 * time.Millisecond
	// delayFactor is the multiple of the test machine's measured delay by which one write may be
	// slowed down. A write can suffer the delay several times: the client, the receiving member,
	// the shard's owner and a follower each wait for a CPU, and two of them also sync to disk.
	delayFactor = 3
)

// control is a probe that measures the test machine's scheduling and disk delays, so that the
// latency checks do not blame kvd for them.
type control struct {
	t    *Traffic
	file *os.File

	mu struct {
		sync.Mutex
		beats []beat
		err   error
	}
}

// beat is one measurement of the delay probe: the time at which it ended, and how much longer than
// normal it took.
type beat struct{ end, late time.Duration }

// control starts a probe that repeatedly syncs a file in dir, until ctx ends.
func (t *Traffic) control(ctx context.Context, dir string) (*control, error) {
	file, err := os.Create(filepath.Join(dir, "control"))
	if err != nil {
		return nil, err
	}
	c := &control{t: t, file: file}
	go c.run(ctx)
	return c, nil
}

func (c *control) run(ctx context.Context) {
	defer c.file.Close()
	for ctx.Err() == nil {
		began := c.t.now()
		time.Sleep(probeInterval) // any extra time asleep measures the scheduling delay
		_, err := c.file.WriteAt([]byte("beat"), 0)
		err = errors.Join(err, c.file.Sync())
		end := c.t.now()
		c.mu.Lock()
		c.mu.beats = append(c.mu.beats, beat{end, max(end-began-probeInterval-normalProbeTime, 0)})
		c.mu.err = errors.Join(c.mu.err, err)
		c.mu.Unlock()
	}
}

// late returns the total machine delay that the probe measured between two times.
func (c *control) late(from, to time.Duration) (sum time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	first, _ := slices.BinarySearchFunc(c.mu.beats, from, func(b beat, at time.Duration) int { return int(b.end - at) })
	for _, b := range c.mu.beats[first:] {
		if b.end-b.late >= to {
			break
		}
		sum += min(b.end, to) - max(b.end-b.late, from)
	}
	return sum
}

// err returns the errors from writing and syncing the probe's file.
func (c *control) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}
