package manager

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// A corrupt replica is replaced automatically: this member asks placement to rebuild it, which
// needs a quorum of the other replicas. Until then the replica keeps working as far as it can. It
// gives up its leadership but still votes, because its log is intact. So
// corruption never costs a group its quorum.
//
// Corruption is not recorded on disk. After a restart, the member detects it again.

// repairer tracks this member's corrupt replicas and has them replaced.
type repairer struct {
	member    uint64
	placement placementView
	replicas  *replicaTable
	runner    *runner
	log       *zap.Logger
	events    *eventlog.Log
	disk      *disk
	peers     peers
	// alive, stopping and fencing are Config.Alive, Config.Leaves and Config.QuarantineChanged.
	alive, stopping func(member uint64) bool
	fencing         func(shard uint64)
	// stepDownAfter is the constant of that name, adapted to the election timeout.
	stepDownAfter time.Duration

	// damaged maps the replicaID of each corrupt store to its *damage. anyDamage is set once the
	// map has had an entry. Both may be written with any lock held.
	damaged   sync.Map
	anyDamage atomic.Bool

	mu struct {
		sync.Mutex
		repaired perShard[repairs]
	}
}

// damage is the state of a corrupt replica.
type damage struct {
	err error
	// seen is set once this corruption was reported through the callback Config.QuarantineChanged.
	// Only the manager's main goroutine uses it.
	seen bool
	// again is the earliest time for the next attempt to replace the replica, on the monotonic
	// clock of timeutil.MonoNow.
	again atomic.Int64
	// said is the last logged reason why the replica cannot be replaced, so that retries do not log
	// it again. Only the shard's running background step uses it.
	said string
	// leadsSince is when the corrupt replica was first seen to be the raft leader, or zero if it is
	// not the leader. Only the manager's main goroutine uses it.
	leadsSince time.Time
	// tries counts the attempts to transfer raft leadership away from the replica. Only the running
	// call of stepDown uses it.
	tries int
}

const (
	// repairPause is the delay before the next attempt to replace a corrupt replica, for example
	// after the placement group has rejected the request.
	repairPause = 200 * time.Millisecond
	// repairFirst and maxRepairDelay bound the backoff between replacements of a shard's replica on
	// this member, so that a failing disk does not keep the other members busy.
	repairFirst    = 10 * time.Second
	maxRepairDelay = 10 * time.Minute
)

// ReportCorruption reports that the store in a directory below Config.Dir is corrupt. It does not
// block, and may be called with any lock held.
func (m *Manager) ReportCorruption(dir string, err error) {
	if p, ok := replicaOf(filepath.Base(dir)); ok && m.disk.store(p.shard, p.replica) == dir {
		m.repairs.reportCorruption(p, err)
	}
}

// Corrupt reports whether this member's replica of a shard is known to be damaged.
func (m *Manager) Corrupt(id uint64) bool {
	return m.repairs.isCorrupt(id)
}

// CorruptCount counts the damaged replicas that wait to be replaced.
func (m *Manager) CorruptCount() int {
	return m.repairs.count()
}

// Quarantined reports whether this member's replica of a shard is corrupt and should not serve
// reads, because enough other replicas are available to serve in its place.
func (m *Manager) Quarantined(id uint64) bool { return m.Corrupt(id) && m.repairs.replaceable(id) }

func (rp *repairer) reportCorruption(p replicaID, err error) {
	if _, known := rp.damaged.LoadOrStore(p, &damage{err: err}); known {
		return
	}
	rp.anyDamage.Store(true)
	rp.runner.wakeMain()
}

func (rp *repairer) isCorrupt(id uint64) bool {
	if !rp.anyDamage.Load() {
		return false
	}
	l := rp.replicas.all()[id]
	if l == nil {
		return false
	}
	_, known := rp.damaged.Load(replicaID{id, l.replica})
	return known
}

func (rp *repairer) count() int {
	n := 0
	if rp.anyDamage.Load() {
		rp.damaged.Range(func(any, any) bool { n++; return true })
	}
	return n
}

// replaceable reports whether the shard can do without this member's replica: more than half of its
// other voters are alive and have not diverged.
func (rp *repairer) replaceable(id uint64) bool {
	d := rp.placement.described(id)
	return replication.HasQuorumWithout(d.GetReplicas(), d.ReplicaOn(rp.member).GetReplica(), func(r *kvdpb.Replica) bool {
		return rp.alive(r.Member) && !rp.placement.Corrupt(id, r.Member)
	})
}

// advance starts the replacement of corrupt replicas.
func (rp *repairer) advance(now time.Time) {
	if !rp.anyDamage.Load() {
		return
	}
	rp.damaged.Range(func(key, value any) bool {
		p, d := key.(replicaID), value.(*damage)
		desc := rp.placement.described(p.shard)
		r := desc.ReplicaByID(p.replica)
		if r == nil && (desc != nil || !rp.isCorrupt(p.shard)) {
			// The corrupt replica was replaced or removed, or has stopped after a merge.
			rp.damaged.Delete(p)
			rp.fencing(p.shard)
			return true
		}
		if !d.seen {
			d.seen = true
			rp.fencing(p.shard)
		}
		leader := rp.overdueLeader(p, d, now)
		if r != nil && (!leaves(r) || leader != nil) && timeutil.MonoOf(now) >= d.again.Load() {
			rp.runner.background(p.shard, func(ctx context.Context) {
				if leader != nil {
					rp.stepDown(ctx, leader, d)
				}
				rp.replace(ctx, p, d)
				d.again.Store(timeutil.MonoAfter(repairPause))
			})
		}
		return true
	})
}

// leaves reports whether a replica is already being removed or rebuilt.
func leaves(r *kvdpb.Replica) bool { return r.Leaving || r.Rebuild && !r.Joining }

// replace asks the placement group to replace a corrupt replica, unless that is already in
// progress.
func (rp *repairer) replace(ctx context.Context, p replicaID, d *damage) {
	desc := rp.placement.described(p.shard)
	r := desc.ReplicaByID(p.replica)
	if r == nil || leaves(r) {
		return
	}
	if !rp.replaceable(p.shard) {
		rp.say(p, d, "a replica on this member is damaged, and no majority of other replicas is available to replace it: "+
			"restart their members, or restore a snapshot if there are none", nil)
		return
	}
	if rp.waitsFor(p.shard, time.Now()) > 0 {
		rp.say(p, d, "a replica is damaged again: check the disk; the replica will be replaced later", nil)
		return
	}
	if desc.PreferredOwner == rp.member {
		// Clear the shard's preferred owner. Otherwise the other members would keep handing the
		// shard back to this member.
		if err := rp.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PreferOwner{
			PreferOwner: &kvdpb.PreferOwner{Shard: p.shard}}}); err != nil {
			rp.say(p, d, "a damaged replica is still the preferred owner of its shard", err)
			return
		}
	}
	if err := rp.placement.update(ctx, replacement(desc, r, rp.member)); err != nil {
		rp.say(p, d, "a damaged replica cannot be replaced yet", err)
		return
	}
	rp.noteRepair(p.shard, time.Now())
	e := eventlog.Decision(fmt.Sprintf("replace the replica of shard %d on %s", p.shard, rp.events.Name(rp.member)), "it is damaged", nil, p.shard)
	e.Warning = true
	rp.events.Record(e)
	rp.log.Warn("a damaged replica is being replaced", zap.Uint64("shard", p.shard), zap.Uint64("replica", p.replica),
		zap.String("dir", rp.disk.store(p.shard, p.replica)), zap.NamedError("damage", d.err))
}

// replacement returns the placement command that replaces a replica. Normally the replica is
// rebuilt on the same member. That is impossible if it does not vote, or never got its initial
// store from a split. It is then removed, and the scheduler adds a new replica.
func replacement(d *kvdpb.Descriptor, r *kvdpb.Replica, member uint64) *kvdpb.PlacementCommand {
	if r.Joining || r.Learner || d.Parent != 0 && !slices.Contains(d.Seeded, member) {
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveReplica{
			RemoveReplica: &kvdpb.RemoveReplica{Shard: d.Shard, Config: d.Config, Replica: r.Replica}}}
	}
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RebuildReplica{
		RebuildReplica: &kvdpb.RebuildReplica{Shard: d.Shard, Config: d.Config, Replica: r.Replica}}}
}

// say logs why a corrupt replica cannot be replaced, when the reason changes.
func (rp *repairer) say(p replicaID, d *damage, what string, err error) {
	said := what
	if err != nil {
		said = fmt.Sprint(what, err)
	}
	if said == d.said || rp.runner.ctx.Err() != nil {
		return
	}
	d.said = said
	rp.log.Error(what, zap.Uint64("shard", p.shard), zap.Uint64("replica", p.replica),
		zap.String("dir", rp.disk.store(p.shard, p.replica)), zap.NamedError("damage", d.err), zap.Error(err))
}

// repairs records how often this member's replica of a shard was replaced, and when that last
// happened.
type repairs struct {
	n    int
	last time.Time
}

func (rp *repairer) noteRepair(id uint64, now time.Time) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	r := rp.mu.repaired.at(id)
	if now.Sub(r.last) > 2*maxRepairDelay {
		r.n = 0
	}
	r.n, r.last = r.n+1, now
}

// waitsFor returns the remaining backoff before a shard's replica may be replaced again.
func (rp *repairer) waitsFor(id uint64, now time.Time) time.Duration {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	r := rp.mu.repaired.get(id)
	if r.n == 0 {
		return 0
	}
	return r.last.Add(timeutil.BackoffDelay(repairFirst, maxRepairDelay, r.n-1)).Sub(now)
}

// forget drops the state of shards that no longer exist.
func (rp *repairer) forget(all []*kvdpb.Descriptor) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	rp.mu.repaired.prune(all, nil)
}

// A corrupt replica must not remain the raft leader, because it cannot send a snapshot. A replica
// that needs a snapshot would never catch up. That can block an ownership transfer, a split, a
// merge, or a commit that needs this replica for the quorum.
//
// A planned ownership transfer normally moves the leadership (follow.go). If that does not happen
// in time, the replica transfers only its leadership, and the shard fails over.

// stepDownAfter is how long a corrupt raft leader waits for a planned ownership transfer.
const stepDownAfter = 2 * time.Second

// overdueLeader returns the corrupt replica if it has to give up its raft leadership now, and nil
// otherwise. A replica that cannot apply its log does not wait for a planned transfer.
func (rp *repairer) overdueLeader(p replicaID, d *damage, now time.Time) *shard.Replica {
	l := rp.replicas.all()[p.shard]
	if l == nil || l.replica != p.replica || !l.Leads() {
		d.leadsSince = time.Time{}
		return nil
	}
	if d.leadsSince.IsZero() {
		d.leadsSince = now
	}
	if l.Failed() == nil && now.Sub(d.leadsSince) < rp.stepDownAfter {
		return nil
	}
	return l.Replica
}

// stepDown transfers the raft leadership of a corrupt replica to another voter. Repeated calls try
// the voters in turn. A voter that is being removed qualifies too, because it can still send a
// snapshot.
func (rp *repairer) stepDown(ctx context.Context, leader *shard.Replica, d *damage) {
	id := leader.Shard()
	voters := slices.DeleteFunc(slices.Clone(rp.placement.described(id).GetReplicas()), func(r *kvdpb.Replica) bool {
		return r.Member == rp.member || r.NonVoting || !rp.alive(r.Member) || rp.stopping(r.Member)
	})
	if len(voters) == 0 {
		return
	}
	d.tries++
	to := voters[d.tries%len(voters)]
	// An attempt stalls the shard. A leader that still applies its log therefore yields only to an
	// intact replica that has caught up.
	if leader.Failed() == nil && (rp.placement.Corrupt(id, to.Member) ||
		rp.peers.reportsDamage(ctx, id, to.Member) || rp.peers.query(ctx, leader, to) != caughtUp) {
		return
	}
	if err := leader.StepDown(ctx, to.Replica); err != nil {
		rp.say(replicaID{id, leader.ID()}, d, "leadership has not moved away from a damaged replica yet", err)
	}
}
