package simulation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// slowSync is the fsync duration of a slow disk. It is below the election timeout, so Raft alone
// would not replace a leader with such a disk.
const slowSync = 600 * time.Millisecond

// slowDownSequencerDisk checks that a member with a slow disk gives up the sequencer and its
// shards, and that the other members keep serving.
func slowDownSequencerDisk(s *spread) {
	slow, via := s.members[0], s.members[1]
	slow.MinSyncTime = slowSync
	s.eventually("the slow member leads nothing", func(ctx context.Context) error {
		// Keep writing, so that the member syncs its slow disk. Ignore errors, because some puts
		// may fail while shard ownership moves.
		for _, key := range s.keys {
			_, _ = via.cli.Put(ctx, key, "load")
		}
		got, err := s.status(ctx, via)
		if err != nil {
			return err
		}
		for _, m := range got.Members {
			if m.MemberId == s.ids[0] && (m.Owned > 0 || got.LeaderMemberId == m.MemberId) {
				return fmt.Errorf("it owns %d shards, and member %x is the sequencer", m.Owned, got.LeaderMemberId)
			}
		}
		return s.reportsSlowDisk(ctx, via)
	})
	s.awaitService(s.others(slow))

	// Even in an idle cluster, the status must keep reporting the slow disk, and must stop
	// reporting it once the disk has recovered.
	time.Sleep(recoveryTimeout)
	s.must("the idle disk is still reported", func(ctx context.Context) error { return s.reportsSlowDisk(ctx, via) })
	slow.MinSyncTime = 0
	s.eventually("the cluster is healthy", s.healthy)
}

// slowDownOnlyDisk slows down a member's disk when no faster member can take over. The status must
// report the slow disk, and requests must still succeed.
func slowDownOnlyDisk(s *spread) {
	m := s.members[0]
	m.MinSyncTime = slowSync
	s.eventually("the status reports the slow disk", func(ctx context.Context) error {
		_, _ = m.cli.Put(ctx, s.keys[0], "load")
		return s.reportsSlowDisk(ctx, m)
	})
	s.eventually("a lease is granted and kept alive", func(ctx context.Context) error {
		lease, err := m.cli.Grant(ctx, 60)
		if err == nil {
			_, err = m.cli.KeepAliveOnce(ctx, lease.ID)
		}
		return err
	})
}

// reportsSlowDisk returns an error unless the status reports that the first member's disk is slow.
func (s *spread) reportsSlowDisk(ctx context.Context, via *member) error {
	got, err := s.status(ctx, via)
	if err == nil && !hasProblem(got, kvdpb.Problem_DISK_SLOW, s.ids[0]) {
		return errors.New("the status does not report the disk")
	}
	return err
}

// removeFullMember checks that one member's full disk stops no writes, and that the member can be
// removed.
func removeFullMember(s *spread) {
	via, full := s.members[0], s.members[3]
	full.Disk.Fill(0)
	s.eventually("the status reports the full disk", func(ctx context.Context) error {
		got, err := s.status(ctx, via)
		if err == nil && !hasProblem(got, kvdpb.Problem_DISK_NEARLY_FULL, s.ids[3]) {
			return errors.New("the status does not report the disk")
		}
		return err
	})
	time.Sleep(5 * time.Second) // long enough for the member to raise an alarm
	s.writeKeys(via, "v", callTimeout)
	s.writeKeys(full, "w", callTimeout)
	full.mayExit = true
	s.eventually("the member is removed", func(ctx context.Context) error {
		_, err := via.cli.MemberRemove(ctx, s.ids[3])
		if errors.Is(err, rpctypes.ErrMemberNotFound) {
			return nil
		}
		return err
	})
	s.awaitService(s.others(full))
}

// writeKeys writes one key of every shard through a member, within the timeout.
func (s *spread) writeKeys(via *member, value string, timeout time.Duration) {
	s.eventually("every shard is written through "+via.Name, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		for _, key := range s.keys {
			if _, err := via.cli.Put(ctx, key, value); err != nil {
				return err
			}
		}
		return nil
	})
}

// pauseSequencer pauses the member that runs the sequencer and owns shards, and checks that the
// other members take over. Reads that were sent to the paused member must not return stale values
// when it resumes.
func pauseSequencer(s *spread) {
	paused := s.members[0]
	s.awaitService(s.members)
	s.writeKeys(paused, "old", callTimeout)
	paused.Pause()
	s.writeKeys(s.members[1], "new", 3*time.Second)
	var reads sync.WaitGroup
	for i := range 2 * len(s.keys) {
		reads.Go(func() {
			_ = within(recoveryTimeout, func(ctx context.Context) error {
				got, err := paused.cli.Get(ctx, s.keys[i%len(s.keys)])
				if err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "new") {
					s.Fail("a stale read through the member that was paused: %v", got.Kvs)
				}
				return err
			})
		})
	}
	time.Sleep(100 * time.Millisecond) // let the reads reach the paused member's socket
	paused.Resume()
	reads.Wait()
	s.awaitService(s.members)
}

// loseQuorum kills two of three members. The surviving member must still serve serializable reads,
// and must promptly reject all other requests. When one killed member restarts, the cluster must
// serve again.
func loseQuorum(s *spread) {
	alone := pick(s.rng, s.members)
	s.keys = []string{"k1", "k2", "k3"}
	s.writeKeys(alone, "v", callTimeout)
	readLocally := func(ctx context.Context) error {
		got, err := alone.cli.Get(ctx, "k", clientv3.WithPrefix(), clientv3.WithSerializable())
		if err == nil && got.Count != int64(len(s.keys)) {
			return fmt.Errorf("it returns %d of %d keys", got.Count, len(s.keys))
		}
		return err
	}
	time.Sleep(100 * time.Millisecond) // a follower applies a write after it has acknowledged it
	for _, m := range s.others(alone) {
		m.Kill()
	}
	killed := s.Now()
	s.must("a serializable read without quorum", readLocally)

	// These calls bypass the client library, which would retry reads.
	kv := pb.NewKVClient(s.plainConnection(alone))
	ctx, cancel := context.WithTimeout(context.Background(), recoveryTimeout)
	defer cancel()
	var requests sync.WaitGroup
	requests.Go(func() {
		// Linearizable reads may succeed at first, because a shard owner can serve them until its
		// read lease expires.
		for ; ; time.Sleep(20 * time.Millisecond) {
			late := s.Now()-killed > 2*time.Second
			if _, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("k1")}); err != nil {
				return
			}
			if late {
				s.Fail("a linearizable read succeeded without quorum")
			}
		}
	})
	if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k1")}); err == nil {
		s.Fail("a put succeeded without quorum")
	}
	requests.Wait()
	if ctx.Err() != nil {
		s.Fail("requests without quorum did not fail within %v", recoveryTimeout)
	}
	s.checkProbeFails(alone, "/health")

	back := s.others(alone)[0]
	back.Start()
	s.awaitService([]*member{alone, back})
}

// plainConnection connects to a member without the retries of etcd's client.
func (s *spread) plainConnection(m *member) *grpc.ClientConn {
	address := "passthrough:///" + strings.TrimPrefix(m.ClientURL(), "http://")
	conn, err := grpc.NewClient(address, grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		s.Fail("connecting to %s: %v", m.Name, err)
	}
	return conn
}
