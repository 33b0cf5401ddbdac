package simulation

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// watchWithoutReplicas watches all shards through a member that has no replicas.
func watchWithoutReplicas(s *spread) {
	ids := s.placeReplicas([][]int{{0, 1, 2}, {0, 1, 2}})
	first, second, far := s.members[0], s.members[1], s.members[4]
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	from := clientv3.WithRev(s.awaitService(s.members) + 1)
	for _, m := range s.members[:3] {
		m.cli.Watch(ctx, "k", clientv3.WithPrefix()) // keeps the events in the member's memory
	}
	w := far.cli.Watch(ctx, "k", clientv3.WithPrefix(), from)
	put := func(via *member, keys ...string) int64 {
		var ops []clientv3.Op
		for _, key := range keys {
			ops = append(ops, clientv3.OpPut(key, "v"))
		}
		return s.do(via, clientv3.OpTxn(nil, ops, nil)).Txn().Header.Revision
	}
	transferToSecond := func(id uint64) {
		s.eventually("the shard is transferred", func(ctx context.Context) error {
			_, err := first.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: id, MemberId: s.ids[1]})
			return err
		})
	}
	s.expectRevision(w, put(far, firstShardKey), 1)

	// An event arrives with the write's response, also after the shard has a new owner.
	transferToSecond(ids[1])
	s.expectRevision(w, put(far, secondShardKey), 1)
	time.Sleep(time.Second)
	s.setRoundTrip(roundTrip)
	for _, key := range []string{firstShardKey, secondShardKey, secondShardKey, firstShardKey} {
		revision := put(far, key)
		responded := s.Now()
		s.expectRevision(w, revision, 1)
		if delay := s.Now() - responded; delay > roundTrip/4 {
			s.Fail("the event of %s arrives %v after the write's response", key, delay)
		}
	}

	// The events of one revision arrive through a fast and a slow feed.
	slowSecond := func() {
		s.setRoundTrip(0)
		s.Network.Set(second.Machine, far.Machine, whole.Link{Delay: 3 * roundTrip})
	}
	slowSecond()
	s.expectRevision(w, put(first, firstShardKey, secondShardKey), 2)

	// So do the events of a single-shard revision, if the shard splits while its feed is broken.
	far.Pause()
	s.setLinks(far, s.others(far), cut, cut)
	for _, m := range s.others(far) {
		s.Network.Reset(far.Machine, m.Machine)
	}
	revision := put(first, "k00/a", "k00/z")
	s.must("splitting the shard", func(ctx context.Context) error {
		_, err := first.admin().Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte("k00/m")})
		return err
	})
	transferToSecond(ids[0])
	slowSecond()
	far.Resume()
	s.expectRevision(w, revision, 2)
}

// expectRevision fails the scenario unless the watch's next response has exactly the given number
// of events, and ends at the revision.
func (s *spread) expectRevision(w clientv3.WatchChan, revision int64, events int) {
	select {
	case resp := <-w:
		if len(resp.Events) != events || resp.Events[events-1].Kv.ModRevision != revision {
			s.Fail("a watch delivers %v instead of %d events of revision %d (error: %v)", resp.Events, events, revision, resp.Err())
		}
	case <-time.After(recoveryTimeout):
		s.Fail("a watch did not deliver revision %d", revision)
	}
}
