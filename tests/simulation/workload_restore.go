package simulation

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// snapshot is a saved snapshot file.
type snapshot struct {
	content []byte
	// acknowledged is the highest revision that a client had seen when the save began.
	acknowledged int64
}

// saveSnapshot sometimes saves a snapshot during a burst of requests, so that the fault that
// follows can interrupt the save.
func saveSnapshot(r *round, via *member) {
	if r.rng.IntN(3) != 0 {
		return
	}
	delay := between(r.rng, time.Millisecond, burstTime)
	r.working.Go(func() {
		time.Sleep(delay)
		_ = within(callTimeout, func(ctx context.Context) error { return r.save(ctx, via) })
	})
}

func (r *round) save(ctx context.Context, via *member) error {
	saved, version := snapshot{acknowledged: r.traffic.Seen()}, ""
	stream, err := via.maintenance().Snapshot(ctx, &pb.SnapshotRequest{})
	if err == nil {
		err = receiveAll(stream.Recv, func(part *pb.SnapshotResponse) {
			saved.content, version = append(saved.content, part.Blob...), part.Version
		})
	}
	if err != nil {
		return err
	}
	// Discard a snapshot that was saved without quorum. It holds one member's local data, which
	// need not be the cluster's state at any revision.
	if strings.Contains(version, "without-majority") {
		return fmt.Errorf("%s has no quorum", via.Name)
	}
	r.snapshots = append(r.snapshots, saved)
	return nil
}

// restoreSnapshot restores a random one of the saved snapshots to a new cluster, and checks its
// contents.
func restoreSnapshot(r *round) {
	if len(r.snapshots) == 0 {
		// Over slow links, a member without a replica cannot read a grown store within callTimeout.
		if r.Network.Bandwidth == slowBandwidth {
			r.Network.Bandwidth = fastBandwidth
		}
		r.until(recoveryTimeout, "saving a snapshot", func(ctx context.Context) error { return r.save(ctx, r.members[0]) })
	}
	saved := pick(r.rng, r.snapshots)
	r.checkRestore("snapshot", saved.acknowledged, func(file string) error { return os.WriteFile(file, saved.content, 0o600) })
}

// restoreBackup restores the continuous backup at the given revision to a new cluster, and checks
// its contents.
func (r *round) restoreBackup(revision int64) {
	r.checkRestore("backup", revision, func(file string) error { return writeBackup(file, revision) })
}

// writeBackup writes the continuous backup at the given revision to a snapshot file.
func writeBackup(file string, revision int64) error {
	ctx := context.Background()
	at, err := backuptarget.Parse(backupTarget)
	if err != nil {
		return err
	}
	files, err := store.Open(ctx, at)
	if err != nil {
		return err
	}
	lines, err := archive.Timelines(ctx, files)
	if err != nil {
		return err
	}
	wanted, err := archive.Resolve(ctx, archive.Place{Store: files}, lines, archive.Point{Revision: revision})
	if err == nil {
		_, err = archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: file})
	}
	return err
}

// checkRestore starts a new cluster from a snapshot file, which the given function creates. The new
// cluster must have reached the given minimum revision. It must also have the same keys as the
// original cluster, at its current revision and at earlier ones.
func (r *round) checkRestore(what string, least int64, write func(file string) error) {
	m := &member{Machine: r.AddMachine()}
	var restored *backup.Restored
	err := m.Exec(func(root string) (err error) {
		if err = write(root + "/snapshot.db"); err == nil {
			restored, err = backup.Restore(context.Background(), backup.RestoreConfig{
				File: root + "/snapshot.db", Name: m.Name, DataDir: root + "/data", ShardBytes: int64(32<<10+(r.padding+r.bulkBytes)/2) << r.rng.IntN(4),
				InitialCluster: m.Name + "=" + m.PeerURL(), InitialClusterToken: what, PeerURLs: []string{m.PeerURL()},
			})
		}
		return err
	})
	if err != nil {
		r.Fail("restoring a %s: %v", what, err)
	} else if restored.Revision < least {
		r.Fail("a restored %s has revision %d, and must have at least %d", what, restored.Revision, least)
	}
	m.Start()
	defer m.Kill()
	m.cli = r.connect(m.ClientURL(), "")
	if r.has("auth") {
		token := r.logIn(m, "root")
		_ = m.cli.Close()
		m.cli = r.connect(m.ClientURL(), token)
	}
	defer func() { _ = m.cli.Close() }()
	oldest := max(restored.Compacted, 1)
	for _, revision := range []int64{restored.Revision, oldest, oldest + r.rng.Int64N(restored.Revision-oldest+1)} {
		r.until(recoveryTimeout, "reading a restored "+what, func(ctx context.Context) error {
			list := allKeys()
			list.Revision = revision
			got, err := pb.NewKVClient(m.cli.ActiveConnection()).Range(ctx, list)
			if err == nil {
				r.expectKeys("a restored "+what, revision, got.Kvs)
				// Also compare the hashes of the original and the restored cluster, because the
				// hashes include the keys whose requests were not recorded. Ignore an error from
				// the original cluster, which may have compacted this revision by now.
				_ = r.checkHash(ctx, r.members[0], revision)
				err = r.checkHash(ctx, m, revision)
			}
			return err
		})
	}
	r.Counts["restored "+what+"s"]++
}

// forceNewCluster is the last step of a round: all members lose power, and one restarts with
// --force-new-cluster. That member's replicas had caught up, so it must have all keys and accept
// writes.
func (r *round) forceNewCluster(log *history.Log) {
	survivor := pick(r.rng, r.gateways())
	r.watchers.Close()
	time.Sleep(time.Second) // a follower may still be syncing its log
	for _, m := range r.members {
		m.PowerOff()
	}
	r.Note("OPERATION force-new-cluster on %s", survivor.Name)
	survivor.Flags, survivor.mayExit = append(survivor.Flags, "--force-new-cluster"), false
	if r.has(oldLevelFeature) || r.has(previousLevelFeature) {
		survivor.Flags = append(survivor.Flags, "--force-partial=keep") // an idle shard cannot be checked below level 11
	}
	survivor.Start()
	r.until(recoveryTimeout, "the forced cluster serves", func(ctx context.Context) error {
		got, err := survivor.cli.Txn(ctx).Then(clientv3.OpGet(traffic.Begin, clientv3.WithPrefix()), clientv3.OpPut("forced", "")).Commit()
		if err == nil {
			r.compareKeys(log, "the forced cluster", log.Last(), got.Responses[0].GetResponseRange().Kvs)
		}
		return err
	})
	r.Counts["forced clusters"]++
}
