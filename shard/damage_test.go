package shard

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// badDisk fails reads or writes of table and blob files while the matching flag is set.
type badDisk struct{ reads, writes atomic.Bool }

func (d *badDisk) MaybeError(op errorfs.Op) error {
	bad := op.Kind == errorfs.OpFileReadAt && d.reads.Load() || op.Kind == errorfs.OpFileWrite && d.writes.Load()
	if bad && (strings.HasSuffix(op.Path, ".sst") || strings.HasSuffix(op.Path, ".blob")) {
		return syscall.EIO
	}
	return nil
}

func (d *badDisk) String() string { return "bad disk" }

func (d *badDisk) engine(t *testing.T, fs vfs.FS) *mvcc.Engine {
	e, err := mvcc.NewEngine(mvcc.EngineOptions{FS: errorfs.Wrap(fs, d), NoBackground: true, OnDamage: func(string, error) {}})
	require.NoError(t, err)
	return e
}

// damaged returns a serving node of a single-replica group. Its existing keys are not cached, so
// reading them fails once disk.reads is set.
func damaged(t *testing.T, disk *badDisk, mutate func(*Config)) *fakeNode {
	fs := vfs.NewMem()
	g := newFakeGroup(t)
	n := g.addNode(newFakeSequencer(), func(c *Config) {
		if mutate != nil {
			mutate(c)
		}
		c.Engine = disk.engine(t, fs)
	})
	g.lead(n)
	until(t, "serving", n.replica.Serving)
	// Put the key in its own block, because opening the store reads other blocks.
	await(t, call(n.replica, putReq("before", strings.Repeat("v", 70<<10))))
	await(t, call(n.replica, putReq("old", strings.Repeat("v", 70<<10))))
	n.stop()
	// Close the engine to drop all cached data.
	require.NoError(t, n.cfg.Engine.Close())
	n.cfg.Engine = disk.engine(t, fs)
	t.Cleanup(func() { n.stop(); require.NoError(t, n.cfg.Engine.Close()) })
	n.cfg.Incarnation++
	n.open()
	g.lead(n)
	until(t, "serving again", n.replica.Serving)
	return n
}

// Only reads of corrupt data fail. The error tells the operator how to recover, or makes the router
// retry if another replica can serve the read.
func TestOnlyReadsOfCorruptDataFail(t *testing.T) {
	var spared atomic.Bool
	disk := &badDisk{}
	n := damaged(t, disk, func(c *Config) { c.Replaceable = func(uint64) bool { return spared.Load() } })
	disk.reads.Store(true)
	// A put reads the unreadable old value only if PrevKv is set.
	replace := func() *Request {
		req := putReq("old", "w")
		req.Put.PrevKv = true
		return req
	}
	for _, req := range []func() *Request{func() *Request { return getReq("old") }, replace} {
		a := <-call(n.replica, req())
		var lost *CorruptError
		require.ErrorAs(t, a.err, &lost)
		require.ErrorContains(t, a.err, "shard 7")
		require.ErrorContains(t, a.err, "restore a snapshot")
		require.ErrorContains(t, a.err, ".blob")
		spared.Store(true)
		a = <-call(n.replica, req())
		require.ErrorIs(t, a.err, ErrClosed)
		spared.Store(false)
	}
	require.NoError(t, n.replica.Failed())
	disk.reads.Store(false)
	require.Len(t, await(t, call(n.replica, getReq("old"))).Range.Kvs, 1)
}

// A replica that cannot apply its log calls OnFailed once, and from then on reports that the shard
// has no owner.
func TestReplicaStopsServingAfterDiskWriteError(t *testing.T) {
	broken := make(chan error, 2)
	disk := &badDisk{}
	n := damaged(t, disk, func(c *Config) { c.OnFailed = func(_ uint64, err error) { broken <- err } })
	await(t, call(n.replica, putReq("k", "v")))
	n.pause(true)
	cmd, err := proto.Marshal(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{}}})
	require.NoError(t, err)
	disk.writes.Store(true)
	n.applying.Lock()
	synced := n.replica.Sync()
	applied := n.replica.Apply([]multiraft.Entry{{Index: 1 << 20, Cmd: cmd}})
	n.applying.Unlock()
	require.ErrorIs(t, synced, multiraft.ErrFailed)
	require.ErrorIs(t, applied, multiraft.ErrFailed)
	require.ErrorIs(t, <-broken, syscall.EIO)
	require.Empty(t, broken)
	require.Equal(t, PhaseFailed, n.replica.Phase())
	owner, _ := n.replica.Owner()
	require.Zero(t, owner)
	a := <-call(n.replica, getReq("k"))
	var lost *CorruptError
	require.ErrorAs(t, a.err, &lost)
	disk.writes.Store(false)
	n.stop()
}

// Prepare reports corruption before the replica is started.
func TestOpeningReplicaWithMissingStoreFilesReportsCorruption(t *testing.T) {
	fs := vfs.NewMem()
	e := (&badDisk{}).engine(t, fs)
	defer func() { require.NoError(t, e.Close()) }()
	store, err := e.Open("shard")
	require.NoError(t, err)
	b := store.NewBatch()
	b.SetLocal([]byte("k"), []byte("v"))
	require.NoError(t, b.Commit())
	require.NoError(t, store.Close())
	names, err := fs.List("shard/data-0")
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			require.NoError(t, fs.Remove("shard/data-0/"+name))
		}
	}
	g := newFakeGroup(t)
	r, err := New(Config{Member: 1, Incarnation: 1, Shard: fakeShard, Replica: 1, Engine: e, Dir: "shard", Raft: &fakeNode{g: g},
		Sequencer: newFakeSequencer(), Workers: NewWorkers(1)})
	require.NoError(t, err)
	err = r.Prepare()
	require.ErrorIs(t, err, mvcc.ErrCorrupt)
	r.Break(err)
	a := <-call(r, getReq("k"))
	var lost *CorruptError
	require.True(t, errors.As(a.err, &lost), "%v", a.err)
}
