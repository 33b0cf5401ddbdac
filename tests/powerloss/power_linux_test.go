package powerloss

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

var seed = flag.Uint64("seed", 1, "chooses the members that lose power and the pages that survive")

// outage describes one power cut under load.
type outage struct {
	// members is the number of members that lose power.
	members    int
	valueBytes int
	// torn keeps some unsynced pages. split starts a shard split just before the cut.
	torn, split bool
}

func TestAcknowledgedWritesSurvivePowerCuts(t *testing.T) {
	for members, outages := range map[int][]outage{
		1: {
			{members: 1, valueBytes: 100},
			{members: 1, valueBytes: 200_000},
			{members: 1, valueBytes: 10_000, torn: true, split: true},
		},
		3: {
			{members: 3, valueBytes: 100},
			{members: 1, valueBytes: 10_000, torn: true},
			{members: 2, valueBytes: 100, split: true},
			{members: 3, valueBytes: 200_000, torn: true},
			{members: 3, valueBytes: 10_000, split: true},
		},
	} {
		t.Run(fmt.Sprint(members, " members"), func(t *testing.T) {
			c := start(t, members, "--initial-split-keys=m")
			for _, o := range outages {
				require.Empty(t, c.cutPower(t, o), "writes were lost in %+v", o)
				c.checkReplicasMatch(t)
				t.Logf("%+v: all %d acknowledged writes are stored", o, c.writes.count.Load())
			}
		})
	}
}

// This test proves that the power cuts discard unsynced data, and that the check notices.
func TestPowerCutLosesWritesWithoutFsync(t *testing.T) {
	c := start(t, 1, "--unsafe-no-fsync")
	run(t, "sync", "--file-system", c.disks[0].dir) // so that the member can start again
	lost := c.cutPower(t, outage{members: 1, valueBytes: 100})
	require.NotEmpty(t, lost)
	t.Logf("%d acknowledged keys were lost", len(lost))
}

// poweredCluster is a cluster with one disk per member.
type poweredCluster struct {
	*cluster.Cluster
	disks  []disk
	writes writes
	rng    *rand.Rand
}

func start(t *testing.T, members int, args ...string) *poweredCluster {
	if os.Getenv("KVD_TEST_POWER_LOSS") == "" {
		t.Skip("needs the mount namespace of `make test-power-loss`")
	}
	t.Logf("-seed=%d", *seed)
	c := &poweredCluster{rng: rand.New(rand.NewPCG(*seed, 0))}
	for range members {
		c.disks = append(c.disks, newDisk(t))
	}
	c.Cluster = testcluster.New(t, cluster.Options{Members: members, Args: args})
	for i, m := range c.Members {
		m.DataDir = filepath.Join(c.disks[i].dir, "data")
	}
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	testcluster.AwaitNewestLevel(t, c.Cluster)
	return c
}

// cutPower cuts the power while clients write, restarts the members, and returns the lost keys.
func (c *poweredCluster) cutPower(t *testing.T, o outage) (lost []string) {
	stop := c.writes.start(t.Context(), testcluster.Client(t, c.Cluster), o.valueBytes)
	defer stop()
	c.writes.await(t, 200)
	var splitting sync.WaitGroup
	defer splitting.Wait()
	if o.split {
		ctx, kvctl, key := testcluster.Context(t), testcluster.Kvctl.Path(t), fmt.Sprint("put/", c.rng.IntN(1000))
		splitting.Go(func() { _, _ = c.Kvctl(ctx, kvctl, "shard", "split", key) }) // the cut may interrupt it
		c.writes.await(t, 1+c.rng.Int64N(200))
	}
	var off cluster.Cluster
	for _, i := range c.rng.Perm(len(c.Members))[:o.members] {
		off.Members = append(off.Members, c.Members[i])
	}
	require.NoError(t, off.KillAll())
	stop()
	for _, m := range off.Members {
		if d := c.disks[m.Index]; o.torn {
			d.writeBackHalf(t, c.rng)
			d.cut(t, commitJournal)
		} else {
			d.cut(t, discardJournal)
		}
	}
	// Any quorum must have all writes, so the last of several members returns after the check.
	early := max(o.members-1, 1)
	restart(t, off.Members[:early])
	lost = c.writes.lost(t, testcluster.Client(t, c.Cluster, off.Members[0]))
	restart(t, off.Members[early:])
	return lost
}

func restart(t *testing.T, members []*cluster.Member) {
	for _, m := range members {
		require.NoError(t, m.Start())
	}
	for _, m := range members {
		require.NoError(t, m.WaitHealthy(testcluster.Context(t)))
	}
}

func (c *poweredCluster) checkReplicasMatch(t *testing.T) {
	ctx, cli := testcluster.Context(t), testcluster.Client(t, c.Cluster)
	now, err := cli.Get(ctx, "a")
	require.NoError(t, err)
	require.NoError(t, probe.SameHashes(ctx, cli, c.Endpoints(), now.Header.Revision))
}
