package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/internal/whole/disk"
)

// volumes is the fixture for scenarios that restore members from snapshots of their disks. Each of
// its transactions writes the same value to all shards, so different values reveal a partly applied
// transaction.
type volumes struct {
	*spread
	written int
	// rejected holds the names of the members that exited because their data was outdated.
	// Restoring a member's disk again clears its entry.
	rejected map[string]bool
}

// volumeSet holds snapshots of all members' disks, taken at one instant. value is the value that
// all keys had then, or empty if writes were in flight.
type volumeSet struct {
	disks map[*member]*disk.Disk
	value string
}

func restoreTenantVolumes(s *spread) {
	moveIntoTenant(s.round)
	restoreVolumes(s)
}

// restoreFiveVolumes runs restoreVolumes on five members. It first gives every member a replica of
// every shard, because --force-new-cluster requires that.
func restoreFiveVolumes(s *spread) {
	s.eventually("every shard has five replicas", func(ctx context.Context) error {
		if _, err := s.members[0].admin().ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: "replicas", Value: "5"}); err != nil {
			return err
		}
		answer, err := s.members[0].admin().SafeToStop(ctx, &kvdpb.SafeToStopRequest{Members: []string{"m1", "m2"}})
		shards, _ := s.members[0].shards(callTimeout)
		if err == nil && (!answer.Safe || slices.ContainsFunc(shards, func(s *kvdpb.ShardInfo) bool { return len(s.Replicas) < 5 })) {
			err = fmt.Errorf("replicas are missing: %v", shards)
		}
		return err
	})
	time.Sleep(5 * time.Second)
	restoreVolumes(s)
}

func newVolumes(s *spread) *volumes {
	v := &volumes{spread: s, rejected: map[string]bool{}}
	s.OnExit = func(m *whole.Machine, err error) {
		if !errors.Is(err, peer.ErrOutlived) || !strings.Contains(err.Error(), "docs/recovery.md") {
			s.Fail("member %s exited without the remedy: %v", m.Name, err)
		}
		v.rejected[m.Name] = true
	}
	return v
}

func restoreVolumes(s *spread) {
	v, all := newVolumes(s), slices.Clone(s.members)
	s.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	quorum := len(all)/2 + 1
	busy := v.snapshotsUnderLoad()
	leader := s.sequencer()
	var sets []volumeSet
	for range all {
		sets = append(sets, v.writeAndSnapshot())
	}
	oldest, newest := sets[0], sets[len(sets)-1]

	s.Note("FAULT one member is restored while the others serve")
	v.restore(oldest, all[0])
	v.expectRejected(all[:1])
	v.expectValue(newest.value, all[1:])
	v.restore(newest, all[0])
	v.expectValue(newest.value, all)

	s.Note("FAULT all members are restored from one instant under load")
	v.restore(busy[0], all...)
	v.expectValue("", all)

	s.Note("FAULT a quorum is restored and continues before the others return")
	v.restore(newest, all[quorum:]...)
	v.restore(oldest, all[:quorum]...)
	v.expectValue(oldest.value, all[:quorum])
	v.expectRejected(all[quorum:])
	v.expectValue(oldest.value, all[:quorum])

	for _, staggered := range [][]volumeSet{busy, sets} {
		s.Note("FAULT all members are restored from different instants, and the older ones start first")
		for i, m := range all {
			v.restore(staggered[i], m)
		}
		for i := 1; i < len(all); i++ {
			all[i].Start()
			v.expectRejected(all[i-1 : i])
		}
	}
	survivor := all[len(all)-1]
	s.checkProbeFails(survivor, "/health")
	v.forceNewCluster(survivor, newest.value)
	if len(s.owned) == 0 {
		// The leader owned all shards, so a snapshot of its disk never has a partly applied
		// transaction, even if it was taken under load.
		v.restore(busy[1], leader)
		v.forceNewCluster(leader, "")
	}
}

// forceNewCluster restarts a member with --force-new-cluster, checks that all its keys have the
// given value, and kills the member again.
func (v *volumes) forceNewCluster(m *member, value string) {
	m.Kill()
	m.Flags = append(m.Flags, "--force-new-cluster")
	v.expectValue(value, []*member{m})
	m.Kill()
}

func (v *volumes) write() string {
	v.written++
	value := fmt.Sprint(v.written)
	var puts []clientv3.Op
	for _, key := range v.keys {
		puts = append(puts, clientv3.OpPut(key, value))
	}
	v.until(recoveryTimeout, "writing to all shards", func(ctx context.Context) error {
		_, err := v.members[0].cli.Txn(ctx).Then(puts...).Commit()
		return err
	})
	return value
}

func (v *volumes) snapshot(value string) volumeSet {
	set := volumeSet{disks: map[*member]*disk.Disk{}, value: value}
	for _, m := range v.members {
		set.disks[m] = m.Disk.Snapshot()
	}
	return set
}

func (v *volumes) writeAndSnapshot() volumeSet {
	value := v.write()
	time.Sleep(2 * time.Second)
	return v.snapshot(value)
}

// snapshotsUnderLoad takes snapshots of all disks while transactions are running. It returns as
// many sets of snapshots as there are members, taken 20 transactions apart.
func (v *volumes) snapshotsUnderLoad() (sets []volumeSet) {
	v.write()
	v.working.Go(func() {
		for len(sets) < len(v.members) {
			v.write()
		}
	})
	for range v.members {
		for until := v.written + 20; v.written < until; {
			time.Sleep(between(v.rng, time.Millisecond, 20*time.Millisecond))
		}
		sets = append(sets, v.snapshot(""))
	}
	v.working.Wait()
	return sets
}

// restore kills the given members and replaces their disks with the snapshots in from.
func (v *volumes) restore(from volumeSet, members ...*member) {
	for _, m := range members {
		m.Kill()
		m.Disk = from.disks[m].Snapshot()
		delete(v.rejected, m.Name)
	}
}

// expectRejected starts members whose data does not match that of the other members. Each of them
// must exit without having served clients.
func (v *volumes) expectRejected(members []*member) {
	for _, m := range members {
		m.Start()
		v.eventually(m.Name+" exits", func(context.Context) error {
			if m.Ready() {
				v.Fail("%s serves although its data does not match that of the others", m.Name)
			}
			if !v.rejected[m.Name] {
				return errors.New("it is running")
			}
			return nil
		})
	}
}

// expectValue starts the members, and checks that each returns the given value for the keys of all
// shards. If value is empty, any value is accepted as long as it is the same everywhere.
func (v *volumes) expectValue(value string, members []*member) {
	for _, m := range members {
		m.Start()
	}
	for _, m := range members {
		var got *clientv3.GetResponse
		v.eventually(m.Name+" serves", func(ctx context.Context) (err error) {
			if v.rejected[m.Name] {
				v.Fail("%s was rejected although its data matches that of the others", m.Name)
			}
			got, err = m.cli.Get(ctx, "k", clientv3.WithPrefix())
			return err
		})
		if len(got.Kvs) != len(v.keys) {
			v.Fail("%s returns %d of %d keys", m.Name, len(got.Kvs), len(v.keys))
		}
		if value == "" {
			value = string(got.Kvs[0].Value)
		}
		for _, kv := range got.Kvs {
			if string(kv.Value) != value {
				v.Fail("%s returns %v instead of transaction %s", m.Name, got.Kvs, value)
			}
		}
	}
}
