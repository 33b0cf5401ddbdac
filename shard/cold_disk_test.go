package shard

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// heldDisk blocks reads of files from when held is set until released is closed.
type heldDisk struct {
	held     atomic.Bool
	released chan struct{}
	reads    atomic.Int64
}

// idleLeases registers a lease only once all other goroutines of the test are blocked. The
// requests that are sent together therefore all wait for the same registration.
type idleLeases struct{ noLeases }

func (idleLeases) Register(context.Context, int64, keyspace.Span) error {
	time.Sleep(time.Microsecond)
	return nil
}

func (d *heldDisk) MaybeError(op errorfs.Op) error {
	if op.Kind == errorfs.OpFileReadAt && d.held.Load() {
		d.reads.Add(1)
		<-d.released
	}
	return nil
}

func (d *heldDisk) String() string { return "held disk" }

const (
	coldKeys = 4
	// coldStride is a number of keys that fills more than a block.
	coldStride = 500
)

func storedKey(i int) string { return fmt.Sprintf("k%05d", i) }

// coldKey returns one of coldKeys keys, each of which is in another block that is not cached.
func coldKey(i int) string { return storedKey((i + 1) * coldStride) }

// coldReplica returns a serving replica whose disk is held.
func coldReplica(t *testing.T) (*Replica, *heldDisk) {
	disk, fs, seq := &heldDisk{released: make(chan struct{})}, vfs.NewMem(), newFakeSequencer()
	open := func() *mvcc.Engine {
		e, err := mvcc.NewEngine(mvcc.EngineOptions{FS: errorfs.Wrap(fs, disk), NoBackground: true})
		require.NoError(t, err)
		return e
	}
	n := newFakeGroup(t).addNode(seq, func(c *Config) { c.Engine, c.Leases = open(), idleLeases{} })
	elect(t, seq, n)
	for i := range (coldKeys + 2) * coldStride {
		await(t, call(n.replica, putReq(storedKey(i), strings.Repeat("v", 300))))
	}
	n.stop()
	require.NoError(t, n.cfg.Engine.Close())
	n.cfg.Engine = open()
	t.Cleanup(func() { n.stop(); require.NoError(t, n.cfg.Engine.Close()) })
	n.cfg.Incarnation++
	n.open()
	n.g.lead(n)
	elect(t, seq, n)
	// Load the index and the filter, which all keys share.
	await(t, call(n.replica, getReq(storedKey(0))))
	disk.held.Store(true)
	return n.replica, disk
}

// requireOverlap sends the requests from one goroutine, as the reader of a peer connection does. It
// checks that they read all cold keys at the same time, and returns their replies.
func (d *heldDisk) requireOverlap(t *testing.T, r *Replica, requests ...*Request) (replies []*Reply) {
	sent := make(chan (<-chan answer), len(requests))
	go func() {
		for _, req := range requests {
			sent <- forward(r, req)
		}
	}()
	time.Sleep(time.Millisecond) // for idleLeases
	synctest.Wait()
	returned, reads := len(sent), d.reads.Load()
	close(d.released)
	for range requests {
		replies = append(replies, await(t, <-sent))
	}
	require.EqualValues(t, coldKeys, reads, "concurrent disk reads")
	require.Equal(t, len(requests), returned, "calls of Do that did not wait for the disk")
	return replies
}

func TestRequestsOfOneCallerReadTheDiskConcurrently(t *testing.T) {
	for name, request := range map[string]func(key string) *Request{
		"put":         func(key string) *Request { return putReq(key, "new") },
		"get":         getReq,
		"transaction": func(key string) *Request { return putKeys(key) },
		"delete":      func(key string) *Request { return &Request{Delete: &pb.DeleteRangeRequest{Key: []byte(key)}} },
		// These puts continue on the goroutine that registers the lease.
		"put with a new lease": func(key string) *Request {
			return &Request{Put: &pb.PutRequest{Key: []byte(key), Lease: 1}, Inline: true}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, disk := coldReplica(t)
				var requests []*Request
				for i := range coldKeys {
					requests = append(requests, request(coldKey(i)))
				}
				disk.requireOverlap(t, r, requests...)
			})
		})
	}
}

func TestWritesOfOneKeyKeepTheirOrderWhileTheDiskIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, disk := coldReplica(t)
		var requests []*Request
		for i := range 3 * coldKeys {
			requests = append(requests, putReq(coldKey(i%coldKeys), "new"))
		}
		replies := disk.requireOverlap(t, r, requests...)
		for i := coldKeys; i < len(replies); i++ {
			require.Greater(t, replies[i].Revision, replies[i-coldKeys].Revision)
		}
	})
}

func TestCommitGroupReadsItsKeysConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, disk := coldReplica(t)
		var keys [][]byte
		for i := range coldKeys {
			keys = append(keys, []byte(coldKey(i)))
		}
		for _, txn := range disk.requireOverlap(t, r, acquireReq("group", keys...))[0].Part.Txns {
			require.EqualValues(t, 1, txn.Values[0].Version)
		}
	})
}

// An owner reads the added keys during the coordinator's call.
func TestCommitGroupIsExtendedInAllShardsConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startShards(t, 1, "m")
		var extending atomic.Int64
		resume := make(chan struct{})
		c.setIntercept(func(m message) {
			if m.req.Part.GetExtend() != nil {
				extending.Add(1)
				<-resume
			}
			m.deliver()
		})
		answers, release := c.queueBehind("a", putKeys("a", "x"), putKeys("b", "y"))
		release()
		synctest.Wait()
		concurrent := extending.Load()
		close(resume)
		for _, a := range answers {
			await(t, a)
		}
		require.EqualValues(t, 2, concurrent)
	})
}

func TestLookupsDoNotQueueBehindScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _, _ := single(t, func(c *Config) { c.Workers = NewWorkers(1) })
		r.cfg.Workers.Go(func() { <-t.Context().Done() })
		await(t, call(r, putReq("k", "v")))
		await(t, call(r, getReq("k")))
	})
}

func TestWriteIsCachedOnlyIfItNeedsNoStoredValue(t *testing.T) {
	r, _, _ := single(t, nil)
	await(t, call(r, putReq("k", "v")))
	key := []byte("k")
	nested := func(op *pb.RequestOp) *Request {
		inner := &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: []*pb.RequestOp{op}}}
		return &Request{Txn: &pb.TxnRequest{Success: []*pb.RequestOp{{Request: inner}}}}
	}
	for req, want := range map[*Request]bool{
		putReq("k", "v"):     true,
		putKeys("k"):         true,
		putReq("other", "v"): false,
		{Put: &pb.PutRequest{Key: key, PrevKv: true}}:                                               false,
		{Put: &pb.PutRequest{Key: key, IgnoreValue: true}}:                                          false,
		{Delete: &pb.DeleteRangeRequest{Key: key, PrevKv: true}}:                                    false,
		{Txn: &pb.TxnRequest{Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD}}}}:           true,
		{Txn: &pb.TxnRequest{Compare: []*pb.Compare{{Key: key, Target: pb.Compare_VALUE}}}}:         false,
		nested(&pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: getReq("k").Range}}): false,
	} {
		w := write{holder: holder{t: r.tenure.Load(), req: req}}
		w.prepare()
		require.Equal(t, want, w.cached(), "%v", req)
	}
}
