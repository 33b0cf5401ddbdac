package multiraft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// filed is a state machine that is copied as one file.
type filed struct {
	*memory
	c *copyCluster
}

func (m filed) Copies() transfer.Store { return m }

func (m filed) Checkpoint() *transfer.Checkpoint {
	if m.c.asRows.Load() {
		return nil
	}
	var b bytes.Buffer
	state, _ := m.PrepareSnapshot()
	_ = m.SaveSnapshot(state, &b, nil)
	dir := fmt.Sprint(m.disk.path, "-send-", m.c.checkpoints.Add(1))
	require.NoError(m.c.t, os.Mkdir(dir, 0o700))
	require.NoError(m.c.t, os.WriteFile(dir+"/state", b.Bytes(), 0o600))
	return &transfer.Checkpoint{FS: vfs.Default, Dir: dir, Index: m.mu.state.Applied, Names: []string{"state"}, Complete: m.c.complete,
		Verify: func(string) error { return nil }, Shrink: func() {}, Close: func() { _ = os.RemoveAll(dir) }}
}

func (m filed) Stage(index, _ uint64) (*transfer.Staging, error) {
	dir := fmt.Sprint(m.disk.path, "-copy-", index)
	return &transfer.Staging{FS: vfs.Default, Dir: dir, Accepts: func(string) bool { return true },
		Elsewhere: func(*kvdpb.CopyFile) []string { return nil }, Verify: func(string) error { return nil },
		Commit: func() error { return m.c.commit() }}, os.MkdirAll(dir, 0o700)
}

func (m filed) Install(index uint64) error {
	b, err := os.ReadFile(fmt.Sprint(m.disk.path, "-copy-", index, "/state"))
	if err != nil {
		return err
	}
	return m.RecoverFromSnapshot(bytes.NewReader(b), nil)
}

func (m filed) Discard(uint64) error { return nil }

// copyCluster has one voter, which keeps almost no log, and a learner that needs a copy.
type copyCluster struct {
	*cluster
	sender, joiner    *testNode
	want              []string
	checkpoints, free atomic.Int64
	// asRows makes the state machine offer no checkpoint, as a corrupt store does.
	asRows   atomic.Bool
	commit   func() error
	complete func(context.Context) error
}

func newCopyCluster(t *testing.T, stateBytes int) *copyCluster {
	c := &copyCluster{commit: func() error { return nil }, complete: func(context.Context) error { return nil }}
	c.free.Store(1 << 40)
	c.cluster = newTestCluster(t, 2, func(cfg *Config) {
		cfg.SnapshotEntries, cfg.CompactionOverhead = 4, 1
		if cfg.MemberID == 2 {
			cfg.Disks = func() []transfer.Disk { return []transfer.Disk{{Free: c.free.Load()}} }
		}
	})
	c.sender, c.joiner = c.nodes[0], c.nodes[1]
	c.run(c.sender, ReplicaConfig{Initial: map[uint64]uint64{1: 1}, QuickFirstElection: true})
	c.write(strings.Repeat("x", stateBytes))
	require.NoError(t, c.sender.host.RequestSnapshot(c.ctx(), 1, true, 0))
	require.NoError(t, c.sender.host.AddNonVoting(c.ctx(), 1, 2, 2, c.sender.changeID(1)))
	return c
}

func (c *copyCluster) run(n *testNode, rc ReplicaConfig) {
	rc.Shard, rc.Replica = 1, n.id
	m := &memory{disk: &disk{filepath.Join(n.dir, "machine")}}
	n.machines[1] = m
	require.NoError(c.t, n.host.StartReplica(rc, func() StateMachine { return filed{m, c} }))
}

func (c *copyCluster) join() { c.run(c.joiner, ReplicaConfig{Join: true, NonVoting: true}) }

func (c *copyCluster) write(cmd string) {
	c.propose(1, cmd)
	c.want = append(c.want, cmd)
}

func TestCopyOutlastsLogTruncationAndAReceiverRestart(t *testing.T) {
	c := newCopyCluster(t, 1000)
	fetched, host := make(chan struct{}), c.joiner.host
	c.commit = func() error {
		close(fetched)
		ctx := host.replica(1).ctx
		<-ctx.Done()
		return ctx.Err()
	}
	c.join()
	<-fetched
	r := c.sender.host.replica(1)
	floor := r.holds.floor()
	for i := range 20 {
		c.write(fmt.Sprint(i))
	}
	eventually(t, "periodic snapshots continue", func() bool { return r.snapshotIndex() > floor+10 })
	require.ErrorContains(t, c.sender.host.TruncateLog(c.ctx(), 1, floor+10, r.applied.Load()), "being copied")

	c.joiner.stop()
	c.commit = func() error { return nil }
	c.joiner.start()
	c.join()
	c.converged(1, c.want, c.joiner)
	require.Zero(t, c.joiner.host.Copies().Received.Load(), "the first checkpoint was enough")
	eventually(t, "the log is released", func() bool { return r.holds.floor() == math.MaxUint64 })
}

func TestLeaderAppliesEntriesWhileItCompletesACheckpoint(t *testing.T) {
	c := newCopyCluster(t, 1000)
	var begun atomic.Bool
	flushing, flushed := context.WithCancel(t.Context())
	defer flushed()
	c.complete = func(context.Context) error {
		begun.Store(true)
		<-flushing.Done()
		return nil
	}
	c.join()
	eventually(t, "the checkpoint waits", begun.Load)
	for i := range 20 {
		c.write(fmt.Sprint(i))
	}
	// The receiver has no offer yet, so its silence must not end the hold.
	r := c.sender.host.replica(1)
	c.sender.host.copier.checkHolds(r, time.Now().Add(2*silenceTimeout), nil)
	require.Positive(t, r.holds.count.Load())
	flushed()
	c.converged(1, c.want, c.joiner)
}

func TestCopySucceedsIfItsCheckpointsKeepFailing(t *testing.T) {
	for name, broken := range map[string]bool{"overtaken": false, "broken": true} {
		t.Run(name, func(t *testing.T) {
			c := newCopyCluster(t, 1000)
			var asFiles atomic.Bool
			c.commit = func() error { asFiles.Store(true); return nil }
			r := c.sender.host.replica(1)
			c.complete = func(ctx context.Context) (err error) {
				if broken {
					return errors.New("cannot link")
				}
				// PrepareSnapshot adds the hold last. If it is listed, writes have resumed.
				r.holds.each(func(o *hold) error {
					if o.ctx == ctx {
						err = transfer.ErrOvertaken
					}
					return nil
				})
				return err
			}
			c.join()
			c.converged(1, c.want, c.joiner)
			require.Greater(t, c.checkpoints.Load(), int64(maxFailedCheckpoints))
			require.Equal(t, !broken, asFiles.Load())
		})
	}
}

func TestOnlyTheSyncThatFollowsACopyBlocksTheReceiver(t *testing.T) {
	c := newCopyCluster(t, 1000)
	c.join()
	c.converged(1, c.want, c.joiner)
	r := c.joiner.host.replica(1)
	received, err := r.host.logs.Load().GetSnapshot(r.shard, r.id)
	require.NoError(t, err)
	require.False(t, received.Dummy)
	eventually(t, "later syncs run in the background", r.machine.Load().defersSync)
}

// A sender repeats a copy if the reply was lost. The member is not ready while a copy is listed.
func TestFailedCopyIsNotListedOnceTheReplicaHasItsData(t *testing.T) {
	c := newCopyCluster(t, 1000)
	c.join()
	c.converged(1, c.want, c.joiner)
	h := c.joiner.host
	fail := func(index uint64) {
		in := &incomingStream{t: h.transport, from: 1}
		err := in.take(&raftpb.Chunk{ShardID: 1, ReplicaID: 2, Index: index, ChunkId: 1})
		require.ErrorIs(t, err, errChunkRefused)
		in.end(err)
	}
	applied := h.replica(1).applied.Load()
	fail(applied + 1000)
	h.Copies().CaughtUp(1, applied)
	require.Len(t, h.Copies().Incoming(), 1, "the replica still needs this copy")
	h.replica(1).inbox.keepFor(resumeTimeout)
	fail(applied)
	eventually(t, "the copy is no longer listed", func() bool { return len(h.Copies().Incoming()) == 0 })
	eventually(t, "its files are deleted", func() bool { return h.replica(1).inbox.keepUntil.Load() == nil })
	require.NotZero(t, h.SnapshotAdvancedAt(1), "the record has not merely expired")
}

func TestCopyWaitsForDiskSpace(t *testing.T) {
	for _, asRows := range []bool{true, false} {
		c := newCopyCluster(t, 7<<20)
		c.asRows.Store(asRows)
		c.free.Store(5 << 20)
		c.join()
		eventually(t, "the copy is rejected and leaves no file", func() bool {
			spooled := false
			_ = filepath.WalkDir(c.joiner.dir, func(path string, _ fs.DirEntry, _ error) error {
				spooled = spooled || within(receivingExt, path)
				return nil
			})
			all := c.joiner.host.Copies().Incoming()
			return len(all) == 1 && strings.Contains(all[0].Waiting, transfer.ErrNoSpace.Error()) && !spooled
		})
		require.Empty(t, c.joiner.machine(1).commands())
		c.free.Store(1 << 40)
		c.converged(1, c.want, c.joiner)
		require.Equal(t, !asRows, c.checkpoints.Load() > 0)
	}
}

func TestHoldEndsOnlyForAReason(t *testing.T) {
	const applied = 100
	now := time.Now()
	long := now.Add(-2 * catchUpTimeout)
	disk := func(free int64) []transfer.Disk { return []transfer.Disk{{Free: free << 20, Reserve: 100 << 20}} }
	for name, c := range map[string]struct {
		change func(*hold)
		want   error
	}{
		"behind, on a disk that was already full": {func(*hold) {}, nil},
		"long copy":              {func(o *hold) { o.delivered, o.advancedAt = false, long }, nil},
		"caught up under writes": {func(o *hold) { o.floor = o.target }, errCaughtUp},
		"installing a stream":    {func(o *hold) { o.floor, o.installing = applied, true }, nil},
		"silent":                 {func(o *hold) { o.heardAt = long }, errReceiverGone},
		"stuck":                  {func(o *hold) { o.advancedAt = long }, errNoProgress},
		"filling the disk":       {func(o *hold) { o.disks = disk(500) }, errSenderFull},
	} {
		o := &hold{delivered: true, floor: 10, target: 90, heardAt: now, advancedAt: now, behindAt: now, disks: disk(110)}
		c.change(o)
		require.Equal(t, c.want, o.check(now, applied, disk(110)), name)
	}
}
