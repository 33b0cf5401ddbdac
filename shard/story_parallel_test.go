package shard

import (
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/txn"
)

// init registers the commands of the test scripts for parallel commits, which begin with "cluster
// neighbours colocated".
func init() {
	// "txn" puts the keys in the argument "put" if none of the keys in "absent" exists. Otherwise
	// it reads the first key in "absent". The given node coordinates the transaction.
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
		r, ctx := s.begin()
		s.hosts.members[s.node().index].coordinator.Submit(coordinator.Request{Ctx: ctx, Done: func(txn *pb.TxnResponse, revision int64, err error) {
			r.done <- describe(&Reply{Txn: txn, Revision: revision}, err)
		}}, txn)
		return ""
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
