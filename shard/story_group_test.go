package shard

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
)

// init registers the script commands that disturb a coordinator, or send its steps one by one.
func init() {
	// "owners" makes the given nodes serve the left and the right shard.
	storyCommands["owners"] = func(s *story) string {
		var left, right int
		s.d.ScanArgs(s.t, "nodes", &left, &right)
		elect(s.t, s.seq, s.g.nodes[left-1])
		elect(s.t, s.seq, s.right.g.nodes[right-1])
		return ""
	}
	storyCommands["crash-coordinator"] = func(s *story) string {
		s.hosts.members[s.node().index].crash()
		return ""
	}
	// "intercept" keeps the coordinators' steps of the given kinds from reaching the shard. With
	// "fail", the sender sees a lost connection. With "arrive", the shard gets the step
	// nevertheless.
	storyCommands["intercept"] = func(s *story) string {
		shard, kinds, fail, arrive := s.node().replica.Shard(), s.keys("step"), s.d.HasArg("fail"), s.d.HasArg("arrive")
		s.hosts.setIntercept(func(m message) {
			kind := strings.TrimPrefix(fmt.Sprintf("%T", m.req.Part.Step), "*kvdpb.PartRequest_")
			match := m.to.Shard() == shard && slices.ContainsFunc(kinds, func(k []byte) bool { return string(k) == kind })
			if match && fail {
				m.fail()
			}
			if !match || arrive {
				deliverScripted(m)
				return
			}
			s.hosts.mu.Lock()
			defer s.hosts.mu.Unlock()
			s.intercepted = append(s.intercepted, m)
		})
		return ""
	}
	// "deliver" ends the interception, and delivers the steps that it has kept.
	storyCommands["deliver"] = func(s *story) string {
		s.hosts.setIntercept(deliverScripted)
		for _, m := range s.intercepted {
			m.deliver()
		}
		s.intercepted = nil
		return ""
	}
	// "acquire" reserves the shard for a group that has one transaction per key.
	storyCommands["acquire"] = func(s *story) string {
		req := acquireReq(s.arg("txn"), s.keys("key")...)
		var priority uint64
		s.scan("priority", &priority)
		req.Part.GetAcquire().Priority = uint32(priority)
		for _, x := range req.Part.GetAcquire().Txns {
			x.LatchedBy = s.optional("latched-by")
			if to := s.optional("to"); to != nil {
				x.Keys[0].End = keyspace.User(to)
			}
		}
		return s.send(req)
	}
	// "stage" stages a put, or with "to" a bulk delete, for a group of both shards. With
	// "absorbed", it is the right shard's part.
	storyCommands["stage"] = func(s *story) string {
		e := mvcc.Effect{Key: keyspace.User(s.bytes("key")), Value: s.optional("value"), Version: 1}
		if to := s.optional("to"); to != nil {
			e = mvcc.Effect{Key: e.Key, Tombstone: true, Bulk: &mvcc.BulkDelete{End: keyspace.User(to)}}
			s.d.ScanArgs(s.t, "count", &e.Bulk.Count)
		}
		var revision int64
		s.d.ScanArgs(s.t, "rev", &revision)
		s.seq.set(func() { s.seq.mu.last = max(s.seq.mu.last, revision) })
		own := s.node().replica.Descriptor()
		if s.d.HasArg("absorbed") {
			own = rightShard()
		}
		req := stageReq(s.arg("txn"), revision, e, own, leftShard(), rightShard())
		s.scan("epoch", &req.Part.Epoch)
		return s.send(req)
	}
}

// elect makes a node the owner of its shard, in virtual time.
func elect(t *testing.T, seq *fakeSequencer, n *fakeNode) {
	if n.g.leading() != n {
		n.g.lead(n)
	}
	synctest.Wait()
	until(t, "serving", func() bool {
		seq.advance(100 * time.Millisecond)
		return n.replica.Serving()
	})
}

func acquireReq(id string, keys ...[]byte) *Request {
	a := &kvdpb.PartAcquire{}
	for _, key := range keys {
		s := keySpan(key, true)
		a.Txns = append(a.Txns, &kvdpb.GroupTxn{Keys: []*kvdpb.KeyAccess{{Start: s.Start, End: s.End, Write: true}}})
	}
	return &Request{Part: &kvdpb.PartRequest{Txn: []byte(id), Step: &kvdpb.PartRequest_Acquire{Acquire: a}}}
}

func stageReq(id string, revision int64, e mvcc.Effect, own *kvdpb.Descriptor, all ...*kvdpb.Descriptor) *Request {
	batch := command.Batch{History: true, Txns: []command.Txn{{Revision: revision, Effects: []mvcc.Effect{e}, Subs: []int64{0}}}}
	s := &kvdpb.PartStage{Anchor: own.Start, Writes: &kvdpb.StagedWrites{
		FirstRevision: revision, LastRevision: revision, Batch: batch.Encode(), DeliverWithDecision: e.Bulk != nil,
	}}
	for _, d := range all {
		s.Participants = append(s.Participants, &kvdpb.KeySpan{Start: d.Start, End: keyspace.Key(d.Start).End})
	}
	return &Request{Part: &kvdpb.PartRequest{Txn: []byte(id), Epoch: 1, Step: &kvdpb.PartRequest_Stage{Stage: s}}}
}
