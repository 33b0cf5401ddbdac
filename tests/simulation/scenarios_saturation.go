package simulation

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// saturateDisks delays the syncs of one member at a time, as flushes and copies do on saturated
// disks. The owners and the sequencer move, but no put through any member may fail or apply twice.
func saturateDisks(s *spread) {
	for _, m := range s.members {
		for _, key := range s.keys {
			s.startCountingPuts(m, key+"/"+m.Name)
		}
	}
	sequencer, owner := s.members[0], s.members[1]
	s.slowDownFor(sequencer, slowSync, 20*time.Second)
	s.awaitSpread()
	s.slowDownFor(owner, 3*time.Second, 10*time.Second)
	s.awaitSpread()

	s.Note("the disk of %s hangs", owner.Name)
	owner.HangDisk()
	time.Sleep(callTimeout)
	owner.ReleaseDisk()
	s.stopWorking()
}

func (s *spread) slowDownFor(m *member, sync, duration time.Duration) {
	s.Note("each sync of %s takes %v", m.Name, sync)
	m.MinSyncTime = sync
	time.Sleep(duration)
	m.MinSyncTime = 0
}

// startCountingPuts starts a client that writes its own key until the workloads are stopped. Each
// put must succeed, and add exactly one version.
func (s *spread) startCountingPuts(via *member, key string) {
	rng := s.newRand()
	s.working.Go(func() {
		for puts := int64(0); !s.stopped(); puts++ {
			s.must("a put through "+via.Name, func(ctx context.Context) error {
				resp, err := via.cli.Put(ctx, key, "v", clientv3.WithPrevKV())
				if err == nil && resp.PrevKv.GetVersion() != puts {
					return fmt.Errorf("%s had version %d after %d puts", key, resp.PrevKv.GetVersion(), puts)
				}
				return err
			})
			time.Sleep(between(rng, 50*time.Millisecond, 400*time.Millisecond))
		}
	})
}
