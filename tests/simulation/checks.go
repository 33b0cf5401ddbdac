package simulation

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// failoverTimeout is how long the remaining members may take to serve again during an outage.
const failoverTimeout = 20 * time.Second

// serves checks that a member accepts a write and a read of all keys. Each member writes a
// different subset of the keys, and together the subsets cover every key.
func (r *round) serves(ctx context.Context, m *member) error {
	var keys []int
	for k := m.Number - 1; k < traffic.Keys; k += r.initialMembers {
		keys = append(keys, k)
	}
	c := r.newClient(m)
	if _, err := c.Do(ctx, putAll(c, keys)); err != nil {
		return fmt.Errorf("a write through %s: %w", m.Name, errors.Unwrap(err))
	}
	if _, err := c.Do(ctx, history.Request{Range: allKeys()}); err != nil {
		return fmt.Errorf("a read through %s: %w", m.Name, errors.Unwrap(err))
	}
	return nil
}

// checkService checks that every member serves reads and writes again after all faults have been
// removed.
func (r *round) checkService() {
	r.awaitReady("after healing")
	for _, m := range r.gateways() {
		r.until(recoveryTimeout, "every key is writable after healing", func(ctx context.Context) error {
			// Restart any member that is down. A member whose disk was full may exit only now,
			// after the fault has ended.
			for _, m := range r.members {
				m.Start()
			}
			return r.serves(ctx, m)
		})
	}
}

// idle returns an error while a shard has an operation in progress or no owner.
func (r *round) idle() error {
	shards, err := r.members[0].shards(callTimeout)
	for _, s := range shards {
		changing := slices.ContainsFunc(s.Replicas, func(p *kvdpb.ShardReplica) bool { return p.Joining || p.Leaving || p.Rebuild })
		if s.Operation != "" || s.Phase != "serving" || changing {
			return fmt.Errorf("shard %d is %s, with the operation %q", s.Id, s.Phase, s.Operation)
		}
	}
	return err
}

// toleratesOneFault reports whether the cluster has enough members to keep quorum if one fails.
// Before it returns true, it waits until all administrative operations have finished and the
// cluster is healthy.
func (r *round) toleratesOneFault() bool {
	if r.initialMembers < 3 {
		return false
	}
	r.checkOperationsFinish()
	r.until(completionTimeout, "the cluster becomes healthy", r.healthy)
	return true
}

func (r *round) checkOperationsFinish() {
	r.operating.Wait()
	r.awaitReady("after the operations")
	r.until(completionTimeout, "every started operation finishes", func(context.Context) error { return r.idle() })
}

func (r *round) healthy(ctx context.Context) error {
	status, err := r.members[0].admin().Status(ctx, &kvdpb.StatusRequest{})
	for _, p := range status.GetProblems() {
		if !isBackupGap(p) || !r.mayRunOutOfSpace() {
			return fmt.Errorf("status reports: %s", p.What)
		}
	}
	return err
}

var backupGap = regexp.MustCompile(`: the changes of revisions \d+ to \d+ cannot be restored$`)

func isBackupGap(p *kvdpb.Problem) bool {
	return p.Kind == kvdpb.Problem_BACKUP_BEHIND && backupGap.MatchString(p.What)
}

func (r *round) finalChecks() {
	r.checkOperationsFinish()
	for _, m := range r.members[r.initialMembers:] {
		r.promote(r.members[0], m)
	}
	r.checkService()
	for _, f := range r.features {
		if f.check != nil {
			f.check(r)
		}
	}
	// Wait for progress notifications in flight, so that the history includes them.
	time.Sleep(2 * time.Second)
	r.until(recoveryTimeout, "every watch catches up", func(context.Context) error { return r.watchers.CaughtUp() })
	report, watches, err := r.watchers.Judge(true)
	if err != nil {
		r.Fail("history: %v", err)
	}
	all, _, _ := r.watchers.Snapshot()
	log, _ := history.NewLog(all) // cannot fail: Judge has built the same log
	for _, check := range r.expectations {
		check(log)
	}
	r.Counts["requests"], r.Counts["watches"] = report.Operations, watches
	r.until(completionTimeout, "all replicas are equal", func(ctx context.Context) error {
		return r.replicasEqual(ctx, r.watchers.Position())
	})
	r.until(completionTimeout, "the cluster becomes healthy", r.healthy)
	// --force-new-cluster needs a member with a replica of every shard, which is guaranteed only
	// with at most three members.
	if r.has("force-new-cluster") && len(r.members) <= 3 {
		r.forceNewCluster(log)
	}
}

func (r *round) replicasEqual(ctx context.Context, revision int64) error {
	hashes := map[uint32][]string{}
	for _, m := range r.gateways() {
		h, err := m.maintenance().HashKV(ctx, &pb.HashKVRequest{Revision: revision})
		if err != nil {
			return fmt.Errorf("the hash of %s: %w", m.Name, err)
		}
		hashes[h.Hash] = append(hashes[h.Hash], m.Name)
	}
	if len(hashes) > 1 {
		return fmt.Errorf("the hashes at revision %d are %v", revision, hashes)
	}
	return nil
}
