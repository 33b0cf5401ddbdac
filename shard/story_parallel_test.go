package shard

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/txn"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// init registers the commands of the test scripts for parallel commits, which begin with "cluster
// neighbours colocated".
func init() {
	// "txn" puts the keys in the argument "put" if none of the keys in "absent" exists. Otherwise
	// it reads the first key in "absent".
	storyCommands["txn"] = func(s *story) string {
		txn := &pb.TxnRequest{}
		for _, key := range s.keys("put") {
			put := &pb.PutRequest{Key: key, Value: s.optional("value")}
			s.scan("lease", &put.Lease)
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		for _, key := range s.keys("absent") {
			txn.Compare = append(txn.Compare, &pb.Compare{Key: key, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{}})
			txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: txn.Compare[0].Key}}}}
		}
		return s.send(&Request{Txn: txn})
	}
	// lose-quorum makes all members report that the shard lacks quorum.
	storyCommands["lose-quorum"] = func(s *story) string {
		s.hosts.withoutQuorum.Store(s.node().replica.Shard())
		return ""
	}
	// "awaited" prints one key of each shard whose missing transaction outcome blocks this shard.
	storyCommands["awaited"] = func(s *story) string {
		var keys []string
		for _, key := range s.node().replica.Brief().AwaitedKeys {
			keys = append(keys, keyspace.Format(key))
		}
		return fmt.Sprint(keys)
	}
	// elapse lets virtual time pass.
	storyCommands["elapse"] = func(s *story) string {
		var ms int
		s.d.ScanArgs(s.t, "ms", &ms)
		<-time.After(time.Duration(ms) * time.Millisecond)
		return ""
	}
	// "inquire-group" asks the right shard for the outcome of a parallel commit that began at the
	// given generation and epoch of that shard.
	storyCommands["inquire-group"] = func(s *story) string {
		q := &kvdpb.TxnRecord{Anchor: rightShard().Start}
		s.d.ScanArgs(s.t, "generation", &q.Generation)
		s.d.ScanArgs(s.t, "epoch", &q.Epoch)
		return s.send(&Request{Part: &kvdpb.PartRequest{
			Txn: []byte("g"), Step: &kvdpb.PartRequest_Inquire{Inquire: &kvdpb.PartInquire{Record: q}}}})
	}
}

// storyHosts puts the n-th replicas of both shards on one member, and acts as that member's router.
type storyHosts struct {
	workers       []*Workers
	withoutQuorum atomic.Uint64

	mu       sync.Mutex
	replicas []*Replica
}

func newStoryHosts(n int) *storyHosts {
	h := &storyHosts{}
	for range n {
		h.workers = append(h.workers, NewWorkers(4))
	}
	return h
}

func (h *storyHosts) configure(s *story, member int, c *Config) {
	if h == nil {
		return
	}
	level := uint64(version.Newest)
	s.scan("level", &level)
	c.Workers, c.Txns, c.Level = h.workers[member], h, func() version.Level { return version.Level(level) }
}

func (h *storyHosts) add(r *Replica) {
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.replicas = append(h.replicas, r)
	}
}

// step sends a transaction step to the serving owner of key that has the highest epoch.
func (h *storyHosts) step(ctx context.Context, key []byte, m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	var owner *Replica
	var newest uint64
	h.mu.Lock()
	for _, r := range h.replicas {
		if _, epoch := r.Owner(); r.Serving() && epoch > newest && shardstate.SpanOf(r.Descriptor()).Contains(key) {
			owner, newest = r, epoch
		}
	}
	h.mu.Unlock()
	if owner == nil {
		return nil, &NotOwnerError{}
	}
	select {
	case a := <-call(owner, &Request{Ctx: ctx, Part: m}):
		if a.err != nil {
			return nil, a.err
		}
		return a.reply.Part, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

var _ crossshard.Member = (*storyHosts)(nil)

func (*storyHosts) Ledger() *crossshard.Ledger             { return &crossshard.Ledger{} }
func (*storyHosts) ResolvedRevision(context.Context) int64 { return 0 }

// HasQuorum implements crossshard.Member.
func (h *storyHosts) HasQuorum(shard uint64) bool { return h.withoutQuorum.Load() != shard }

// Inquire implements TxnResolver.
func (h *storyHosts) Inquire(ctx context.Context, r *kvdpb.TxnRecord) (*kvdpb.PartReply, error) {
	return h.step(ctx, r.Anchor, &kvdpb.PartRequest{Txn: r.Txn, Step: &kvdpb.PartRequest_Inquire{Inquire: &kvdpb.PartInquire{Record: r}}})
}

// Settle implements TxnResolver.
func (h *storyHosts) Settle(ctx context.Context, r *kvdpb.TxnRecord) error {
	for _, p := range r.Participants {
		m := &kvdpb.PartRequest{Txn: r.Txn, Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{Revision: r.Revision}}}
		if _, err := h.step(ctx, p.Start, m); err != nil {
			return err
		}
	}
	return nil
}

// txnName returns a transaction's ID for test output. It replaces the random ID of a parallel
// commit with "group".
func txnName(id []byte) string {
	if len(id) == 16 {
		return "group"
	}
	return string(id)
}

func describeStaged(s *kvdpb.StagedWrites) string {
	txns, err := txn.DecodeStaged(s)
	if err != nil {
		return err.Error()
	}
	var writes []string
	for _, t := range txns {
		for _, e := range t.Effects {
			key, _ := keyspace.UserKey(e.Key)
			writes = append(writes, fmt.Sprintf("%s@%d", key, t.Revision))
		}
	}
	return fmt.Sprintf("stage %v", writes)
}
