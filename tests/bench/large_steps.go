package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// largeSteps lists the valid values of -large-steps.
var largeSteps = map[string]func(*largeRun, context.Context) error{
	"list":    (*largeRun).list,
	"restart": (*largeRun).restart,
	"replace": (*largeRun).replace,
	"save":    (*largeRun).save,
	"restore": (*largeRun).restore,
	"compact": (*largeRun).compact,
}

// list reads all objects in pages, as Kubernetes does, first with and then without values.
func (l *largeRun) list(ctx context.Context) error {
	return errors.Join(
		l.timed("paged list", func() error { return l.listPages(ctx, listLimit, false) }),
		l.timed("paged keys-only list", func() error { return l.listPages(ctx, 20*listLimit, true) }))
}

func (l *largeRun) listPages(ctx context.Context, limit int64, keysOnly bool) error {
	opts := []clientv3.OpOption{clientv3.WithRange(clientv3.GetPrefixRangeEnd(largePrefix)), clientv3.WithLimit(limit)}
	if keysOnly {
		opts = append(opts, clientv3.WithKeysOnly())
	}
	last, listed := []byte(largePrefix), 0
	for more := true; more; {
		page, err := l.cli.Get(ctx, string(last)+"\x00", opts...)
		if err != nil {
			return err
		}
		if listed == 0 {
			opts = append(opts, clientv3.WithRev(page.Header.Revision))
		}
		for _, kv := range page.Kvs {
			if bytes.Compare(kv.Key, last) <= 0 {
				return fmt.Errorf("key %s was listed after %s", kv.Key, last)
			}
			last = kv.Key
			if !keysOnly {
				if err := checkObject(kv.Key, kv.Value); err != nil {
					return err
				}
			}
		}
		listed, more = listed+len(page.Kvs), page.More
	}
	return l.checkCount(int64(listed))
}

func (l *largeRun) checkCount(got int64) error {
	if want := objectCount(l.puts); got != int64(want) {
		return fmt.Errorf("found %d objects instead of %d", got, want)
	}
	return nil
}

// waitForCount retries a count of all objects until it succeeds, and checks the result. The count
// succeeds only when every shard is available.
func (l *largeRun) waitForCount(ctx context.Context, cli *clientv3.Client) error {
	var resp *clientv3.GetResponse
	err := poll(ctx, 10*time.Millisecond, func() (err error) {
		resp, err = cli.Get(ctx, largePrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err
	})
	if err != nil {
		return err
	}
	return l.checkCount(resp.Count)
}

// restart restarts all members, once after a clean stop and once after a kill. It measures the time
// until every member can count all objects.
func (l *largeRun) restart(ctx context.Context) error {
	for _, way := range []struct {
		name string
		end  func() error
	}{{"a stop", func() error { return l.s.cluster.StopAll(ctx) }}, {"a kill", l.s.cluster.KillAll}} {
		if err := way.end(); err != nil {
			return err
		}
		if err := l.timed("restart after "+way.name, func() error { return l.s.startMembers(ctx, l.waitForCount) }); err != nil {
			return err
		}
	}
	return nil
}

// replace destroys the last member and adds an empty one. It measures the time from the start of
// the new member until that member has all data and votes, and the latency of puts meanwhile.
func (l *largeRun) replace(ctx context.Context) error {
	c := l.s.cluster
	if len(c.Members) < 3 {
		return fmt.Errorf("%w: needs at least three members", errSkipped)
	}
	if err := l.needDisk(l.written / 10); err != nil {
		return err
	}
	kept, lost := slices.Clone(c.Members[:len(c.Members)-1]), c.Members[len(c.Members)-1]
	list, err := l.cli.MemberList(ctx)
	if err != nil {
		return err
	}
	var id uint64
	for _, m := range list.Members {
		if m.Name == lost.Name {
			id = m.ID
		}
	}
	if err := errors.Join(lost.Kill(), os.RemoveAll(lost.DataDir)); err != nil {
		return err
	}
	added, err := c.Add(kept...)
	if err != nil {
		return err
	}
	c.Members = append(kept, added)
	if err := changeMembership(ctx, rpctypes.ErrMemberNotFound, func(ctx context.Context) error {
		_, err := l.cli.MemberRemove(ctx, id)
		return err
	}); err != nil {
		return fmt.Errorf("removing a member: %w", err)
	}
	if err := changeMembership(ctx, rpctypes.ErrPeerURLExist, func(ctx context.Context) error {
		_, err := l.cli.MemberAdd(ctx, []string{added.PeerURL})
		return err
	}); err != nil {
		return fmt.Errorf("adding a member: %w", err)
	}
	join := func() error {
		if err := added.Start(); err != nil {
			return err
		}
		if err := l.s.waitForMember(ctx, added, l.waitForCount); err != nil || l.s.kind != kindKvd {
			return err
		}
		return poll(ctx, 500*time.Millisecond, func() error { return l.checkReplicas(ctx) })
	}
	return l.withPuts(ctx, "while replacing a member", func() error { return l.timed("replacing a member", join) })
}

// changeMembership retries a membership change until it succeeds. The error alreadyDone also counts
// as success. Retries are needed for two reasons. A request to a dead leader is lost. Also, etcd
// and kvd both reject changes until they have been connected to the other members for a while.
func changeMembership(ctx context.Context, alreadyDone error, change func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return poll(ctx, time.Second, func() error {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		if err := change(attempt); !errors.Is(err, alreadyDone) {
			return err
		}
		return nil
	})
}

// checkReplicas returns an error unless every shard has the default number of voters.
func (l *largeRun) checkReplicas(ctx context.Context) error {
	shards, err := l.s.cluster.Shards(ctx, l.o.kvctl)
	wanted := replicas
	if len(l.s.cluster.Members) >= 5 {
		wanted = 5
	}
	for _, s := range shards {
		voters := slices.DeleteFunc(s.Voters(), func(name string) bool {
			return !slices.ContainsFunc(l.s.cluster.Members, func(m *cluster.Member) bool { return m.Name == name })
		})
		if len(voters) < wanted {
			return fmt.Errorf("shard %d has the voters %v", s.ID, voters)
		}
	}
	return err
}

// save saves a snapshot with etcdctl, and keeps the file for restore.
func (l *largeRun) save(ctx context.Context) error {
	l.removeSnapshot()
	status, err := l.cli.Status(ctx, l.s.cluster.Members[0].ClientURL)
	if err != nil {
		return err
	}
	need := status.DbSize
	if l.s.kind == kindKvd {
		need = l.stored()*11/10 + l.stored() // the file and the member's scratch space
	}
	if err := l.needDisk(need); err != nil {
		return err
	}
	file := filepath.Join(l.o.dir, "large.db")
	if err := l.timed("snapshot save", func() error { _, err := l.s.save(ctx, l.o, file); return err }); err != nil {
		return errors.Join(err, os.RemoveAll(file+".part"))
	}
	l.snapshotFile = file
	info, err := os.Stat(file)
	if err == nil {
		l.record("snapshot file, GB", gigabytes(info.Size()))
	}
	return err
}

// stored estimates the size of the values that have not been compacted.
func (l *largeRun) stored() int64 {
	if l.compacted {
		return l.written / 2
	}
	return l.written
}

func (l *largeRun) removeSnapshot() {
	if l.snapshotFile != "" {
		l.reportFailure("removing the snapshot", os.Remove(l.snapshotFile))
		l.snapshotFile = ""
	}
}

// restore replaces the data of all members with the saved snapshot, and starts them.
func (l *largeRun) restore(ctx context.Context) error {
	if l.snapshotFile == "" {
		return fmt.Errorf("%w: no snapshot was saved", errSkipped)
	}
	defer l.removeSnapshot()
	c := l.s.cluster
	// The restored data replaces the current data, but may be a little larger, so require 10% more
	// disk space.
	if err := l.needDisk(l.stored() / 10 * int64(len(c.Members))); err != nil {
		return err
	}
	if err := c.KillAll(); err != nil {
		return err
	}
	var peers []string
	for _, m := range c.Members {
		peers = append(peers, m.Name+"="+m.PeerURL)
		if err := os.RemoveAll(m.DataDir); err != nil {
			return err
		}
	}
	began := time.Now()
	for _, m := range c.Members {
		out, err := exec.CommandContext(ctx, l.s.restoreTool(l.o), "snapshot", "restore", l.snapshotFile, "--name", m.Name, "--data-dir", m.DataDir,
			"--initial-cluster", strings.Join(peers, ","), "--initial-advertise-peer-urls", m.PeerURL).CombinedOutput()
		if err != nil {
			return fmt.Errorf("restoring %s: %w: %s", m.Name, err, out)
		}
	}
	l.record("restore of one member, s", time.Since(began).Seconds()/float64(len(c.Members)))
	if err := l.timed("first start after the restore", func() error { return l.s.startMembers(ctx, l.waitForCount) }); err != nil {
		return err
	}
	if l.s.kind != kindKvd {
		return nil
	}
	shards, err := c.Shards(ctx, l.o.kvctl)
	if err == nil {
		l.record("shards after the restore", float64(len(shards)))
	}
	return err
}

// compact discards all history and frees its disk space. etcd needs a defragmentation for that,
// while kvd frees the space during the compaction.
func (l *largeRun) compact(ctx context.Context) error {
	resp, err := l.cli.Get(ctx, largePrefix)
	if err != nil {
		return err
	}
	began := time.Now()
	err = l.timed("compaction", func() error {
		_, err := l.cli.Compact(ctx, resp.Header.Revision, clientv3.WithCompactPhysical())
		return err
	})
	if err != nil {
		return err
	}
	l.compacted = true
	if l.s.kind == kindEtcd {
		if err := l.needDisk(l.stored() * 5 / 4); err != nil {
			return fmt.Errorf("defragmentation: %w", err)
		}
	}
	for _, m := range l.s.cluster.Members {
		if _, err := l.cli.Defragment(ctx, m.ClientURL); err != nil {
			return fmt.Errorf("defragmenting %s: %w", m.Name, err)
		}
	}
	l.record("compaction and defragmentation, s", time.Since(began).Seconds())
	return errors.Join(l.recordDisk(ctx, "disk space after the compaction"), l.waitForCount(ctx, l.cli))
}
