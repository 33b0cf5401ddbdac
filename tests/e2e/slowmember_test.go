package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

var slowMiB = flag.Int("slow-mib", 220, "TestOneSlowMemberDoesNotBlockWritesOrExhaustMemory: how much is written while the disk of a member stands still")

const (
	slowValue   = 1 << 20
	slowWriters = 8
	// slowAfter is the number of values written after the slow member recovers. slowShort is the
	// number of values written during the short faults, which do not last long enough to fill the
	// member's memory.
	slowAfter, slowShort = 24, 24
	// slowWait is the longest that one slow member may delay a write. It is far above the normal
	// write latency on an idle machine, and below the time that one or two elections take on a busy
	// machine.
	slowWait = 6 * time.Second
	// slowMemory bounds how much a member's memory may grow during the test.
	slowMemory = 3 << 29
)

// largePuts writes large values and records their latency.
type largePuts struct {
	// active is read-locked during each put, so that pause can wait for all of them.
	active sync.RWMutex

	mu      sync.Mutex
	began   []time.Time // start of each writer's current put, or zero
	longest time.Duration
	written int
	err     error
}

func (l *largePuts) put(ctx context.Context, cli *clientv3.Client, writer int, value string) bool {
	l.active.RLock()
	defer l.active.RUnlock()
	l.mu.Lock()
	l.began[writer] = time.Now()
	l.mu.Unlock()
	_, err := cli.Put(ctx, fmt.Sprint("slow/", writer), value)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest = max(l.longest, time.Since(l.began[writer]))
	l.began[writer] = time.Time{}
	if ctx.Err() != nil {
		return false
	}
	l.written++
	l.err = errors.Join(l.err, err)
	return err == nil
}

// lap returns the number of puts and the longest put latency since the previous call, including
// puts that are still running. It also returns all errors so far.
func (l *largePuts) lap() (written int, longest time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, began := range l.began {
		if !began.IsZero() {
			l.longest = max(l.longest, time.Since(began))
			l.began[i] = time.Now()
		}
	}
	written, longest = l.written, l.longest
	l.written, l.longest = 0, 0
	return written, longest, l.err
}

// pause waits for the running puts, and blocks new puts while it runs f.
func (l *largePuts) pause(f func()) {
	l.active.Lock()
	defer l.active.Unlock()
	f()
}

func (l *largePuts) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.written
}

// bystander returns a member that is not the leader and owns no shard.
func bystander(t *testing.T, c *cluster.Cluster) (member *cluster.Member) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error {
		shards, err := c.Shards(ctx, binaries.kvctl)
		if err != nil {
			return err
		}
		busy := make(map[string]bool)
		for _, s := range shards {
			if s.Owner == nil {
				return fmt.Errorf("nobody owns shard %d", s.ID)
			}
			busy[s.Owner.Name] = true
		}
		for _, m := range c.Members {
			cli, err := c.Client(m)
			if err != nil {
				return err
			}
			st, err := cli.Status(ctx, m.ClientURL)
			cli.Close()
			if err != nil {
				return err
			}
			if !busy[m.Name] && st.Leader != st.Header.MemberId {
				member = m
				return nil
			}
		}
		return errors.New("every member leads or owns something")
	})
	return member
}

// catchUp writes the key mark through cli, and waits until the member behind the client there has
// applied that write.
func catchUp(t *testing.T, cli, there *clientv3.Client, mark string) {
	t.Helper()
	_, err := cli.Put(testcluster.Context(t), mark, "")
	require.NoError(t, err)
	testcluster.Eventually(t, func(ctx context.Context) error {
		got, err := there.Get(ctx, mark, clientv3.WithSerializable())
		if err == nil && got.Count == 0 {
			err = errors.New("the member has not caught up")
		}
		return err
	})
}

// TestOneSlowMemberDoesNotBlockWritesOrExhaustMemory stalls one of three members in several ways.
// Large writes must continue, also while the member catches up, and no member's memory may grow
// without bound.
func TestOneSlowMemberDoesNotBlockWritesOrExhaustMemory(t *testing.T) {
	onlyKvd(t)
	c := testcluster.New(t, cluster.Options{Members: 3, Network: true})
	// The test will freeze the disk of a follower. The leader is not known before the members run,
	// so every member gets its own freezable disk.
	disks := make(map[*cluster.Member]*cluster.Disk)
	var noDisk error
	for _, m := range c.Members {
		disk, err := cluster.NewDisk(m.Dir)
		if err != nil {
			noDisk = err
			break
		}
		disks[m], m.DataDir = disk, filepath.Join(disk.Mount, "data")
		t.Cleanup(func() {
			assert.NoError(t, errors.Join(disk.Thaw(), m.Kill(), disk.Close()))
		})
	}
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	slow := bystander(t, c)
	others := slices.DeleteFunc(slices.Clone(c.Members), func(m *cluster.Member) bool { return m == slow })
	cli, err := c.Client(others...)
	require.NoError(t, err)
	t.Cleanup(func() { cli.Close() })
	there, err := c.Client(slow)
	require.NoError(t, err)
	t.Cleanup(func() { there.Close() })

	ctx, stop := context.WithCancel(t.Context())
	load := &largePuts{began: make([]time.Time, slowWriters)}
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	value := strings.Repeat("x", slowValue)
	for i := range slowWriters {
		writers.Go(func() {
			for load.put(ctx, cli, i, value) {
			}
		})
	}
	write := func(mib int) {
		t.Helper()
		testcluster.Eventually(t, func(context.Context) error {
			if n := load.count(); n < mib {
				return fmt.Errorf("%d MiB of %d are written", n, mib)
			}
			return nil
		})
	}
	write(slowWriters)
	memory := func() (all []int64) {
		for _, m := range c.Members {
			n, err := cluster.RSS(m.Pid())
			require.NoError(t, err)
			all = append(all, n>>20)
		}
		return all
	}
	before := memory()
	judge := func(when string) {
		t.Helper()
		written, longest, err := load.lap()
		now := memory()
		t.Logf("%s: %d MiB written, the longest wait %v, MiB of memory %v", when, written, longest, now)
		require.NoError(t, err, "%s", when)
		if longest > slowWait {
			t.Errorf("%s a write waited for %v", when, longest)
		}
		for i := range now {
			if now[i]-before[i] > slowMemory>>20 {
				t.Errorf("%s member %d holds %d MiB, %d before", when, i+1, now[i], before[i])
			}
		}
	}
	judge("at first")
	const frozen = "its disk stands still"
	for _, trouble := range []struct {
		name       string
		begin, end func() error
		mib        int
	}{
		{frozen, disks[slow].Freeze, disks[slow].Thaw, *slowMiB},
		{"it is paused", slow.Pause, slow.Resume, slowShort},
		{"its line is slow", func() error {
			for _, m := range others {
				c.Network.Delay(m.Index, slow.Index, 300*time.Millisecond, 100*time.Millisecond)
				c.Network.Delay(slow.Index, m.Index, 300*time.Millisecond, 100*time.Millisecond)
			}
			return nil
		}, func() error { c.Network.Heal(); return nil }, slowShort / 2},
	} {
		if trouble.name == frozen && noDisk != nil {
			t.Logf("no disk can be frozen here: %v", noDisk)
			continue
		}
		require.NoError(t, trouble.begin(), "%s", trouble.name)
		write(trouble.mib)
		judge("while " + trouble.name)
		require.NoError(t, trouble.end())
		began := time.Now()
		write(slowAfter)
		judge("after " + trouble.name)
		load.pause(func() { catchUp(t, cli, there, fmt.Sprint("mark/", trouble.name)) })
		t.Logf("caught up after %v", time.Since(began))
	}
}
