package simulation

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// suspendLeader stops the sequencer's machine together with its clocks, and replaces a value at
// another member. A get that waits at the stopped member must not return the old value, although
// the member runs again before it hears of its successor.
func suspendLeader(s *spread) {
	s.awaitService(s.members)
	leader := s.awaitSoleOwner()
	other := s.others(leader)[0]
	s.do(leader, clientv3.OpPut(firstShardKey, "old"))
	s.get(leader, firstShardKey)
	leader.Suspend()
	s.eventually("a put during the pause", func(ctx context.Context) error {
		_, err := other.cli.Put(ctx, firstShardKey, "new")
		return err
	})
	s.setLinks(leader, s.others(leader), cut, cut)
	s.working.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		got, err := leader.cli.Get(ctx, firstShardKey)
		if err == nil && string(got.Kvs[0].Value) != "new" {
			s.Fail("a linearizable get returns a replaced value after a pause")
		}
	})
	time.Sleep(10 * time.Millisecond)
	leader.Resume()
	time.Sleep(time.Second)
	s.setRoundTrip(0)
	s.working.Wait()
	s.awaitService(s.members)
}

// readOwnWritesSerializably checks that each member's serializable reads include the writes that it
// has acknowledged, and never go back, whichever shards they read.
func readOwnWritesSerializably(s *spread) {
	s.delayLinks()
	defer s.stopWorking()
	for i, via := range s.members {
		value := fmt.Sprint(i)
		for _, op := range []clientv3.Op{clientv3.OpPut(firstShardKey, value), clientv3.OpPut(secondShardKey, value)} {
			written := s.do(via, op).Put().Header.Revision
			s.expectSerializableReads(via, written)
		}
		s.expectSerializableReads(via, s.do(via, putInBothShards).Txn().Header.Revision)
		// A linearizable read also raises the revision that the member must not go below.
		s.do(s.others(via)[0], clientv3.OpPut(firstShardKey, value))
		s.expectSerializableReads(via, s.get(via, secondShardKey).Header.Revision)
	}
}

func (s *spread) expectSerializableReads(via *member, revision int64) {
	for _, prefix := range []string{firstShardKey, secondShardKey, "k"} {
		got := s.get(via, prefix, clientv3.WithPrefix(), clientv3.WithSerializable()).Header.Revision
		if got < revision {
			s.Fail("a serializable read returns revision %d of %q after %s has returned %d", got, prefix, via.Name, revision)
		}
		revision = got
	}
}
