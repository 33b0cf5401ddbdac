package server

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
)

// A host below its disk reserve decides for each Raft group, from the other hosts' reports:
//
//  1. If the other voters form a quorum with space, the local replica hands its shard over and
//     pauses. Its log stops growing, so the reserve stays free and no disk write blocks. Placement
//     groups never pause, so the member keeps routing requests and dropping replicas.
//  2. Otherwise the host is needed, and package space raises the NOSPACE alarm. A host that is
//     close to its reserve does not count as having space. Disks that fill together therefore stop
//     the writes while all replicas are current.
//  3. A paused replica resumes when space returns, or when the other voters cannot commit without
//     it. If two hosts pause at once, each sees the other's report and resumes.
//  4. If a shard lacks a quorum for a while and the missed data does not fit, the replica gives up
//     its store and only votes, like a corrupt one. Clients can then read and delete again. The
//     snapshot that it skips was committed by a quorum without it, and its log keeps all later
//     entries. A voter that returns can therefore catch up from that log alone.
//
// Rule 4 applies only to copies. If the leader still has the missed log entries, the replica must
// store them before the shard can commit again. If they fill the disk, they block the log that all
// groups on the host share, and reads fail until space or the other voter returns.
//
// Another program can use up the reserve too, and block the log. The host then asks other members
// which of its replicas have moved away, and deletes those.
//
// To Raft, a pause is only message loss. A wrong decision can therefore delay or reject requests,
// but every acknowledged write is in the logs of a quorum.

const (
	// reportLifetime is how long a connected host's last report counts if no newer one arrives. A
	// member that starts also gives the other hosts this long to connect.
	reportLifetime = 3 * time.Second
	// giveUpAfter is how long an outdated replica may hold up its shard before it is given up.
	giveUpAfter = 10 * time.Second
)

// spaceWatch decides how the host copes with a full disk; see the package documentation. One
// goroutine uses it.
type spaceWatch struct {
	*hostMonitor
	started time.Time
	// fullDir is a directory whose disk has fallen below its reserve and has not recovered.
	fullDir string
	// peers holds the reports of the other hosts, which have been requested since requesting. Both
	// are zero while nothing is short.
	peers      map[uint64]*kvdpb.FitnessResponse
	requesting time.Time
	// alone tracks the groups that have no running quorum without this host.
	alone timeutil.DebounceSet[uint64]
}

func (m *hostMonitor) watchSpace(ctx context.Context) {
	w := &spaceWatch{hostMonitor: m, started: time.Now()}
	var once sync.Once
	for range timeutil.Every(ctx, sampleInterval) {
		w.check(ctx)
		if w.fullDir != "" {
			once.Do(func() {
				m.wg.Go(func() { m.recoverReplicas(ctx) })
				m.wg.Go(func() { m.findDroppedReplicas(ctx) })
			})
		}
	}
}

func (m *hostMonitor) scaled(d time.Duration) time.Duration {
	return timeutil.ScaleTimeout(d, m.hostCluster.Config.ElectionTimeout)
}

func (w *spaceWatch) check(ctx context.Context) {
	health := &w.hostCluster.Host.Disks.Health
	w.checkInodes()
	before, next := health.Shortage(), fitness.Shortage{Low: w.checkBytes()}
	var alone []uint64
	if w.fullDir != "" || health.OutOfInodes() != "" || len(before.Replicas) > 0 {
		w.requestReports(ctx)
		next.Replicas = map[uint64]fitness.Replica{}
		for c := range w.all {
			alone = append(alone, w.decide(c.Cluster, &next)...)
		}
	} else {
		w.peers, w.requesting = nil, time.Time{}
	}
	w.alone.Observe(time.Now(), alone)
	health.SetShortage(next)
	if maps.Equal(before.Replicas, next.Replicas) {
		return
	}
	for group := range before.Replicas {
		if _, remains := next.Replicas[group]; !remains {
			w.outdated.Delete(group)
		}
	}
	for c := range w.all {
		c.Hub.MapChanged() // watches switch between local and remote replicas
	}
	switch log := w.hostCluster.Log; {
	case before.PausedDir == next.PausedDir:
	case next.PausedDir == "":
		log.Info("resuming the replicas that were paused for lack of disk space")
	default:
		log.Error("the disk is full: pausing replicas while the other members store the writes", zap.String("dir", next.PausedDir))
	}
}

func (w *spaceWatch) checkInodes() {
	disks, log := w.hostCluster.Host.Disks, w.hostCluster.Log
	var dir string
	if i := slices.IndexFunc(disks.Dirs, diskfs.OutOfInodes); i >= 0 {
		dir = disks.Dirs[i]
	}
	switch before := disks.Health.OutOfInodes(); {
	case dir == before:
	case dir == "":
		log.Info("inodes are available again", zap.String("dir", before))
	default:
		log.Error("the disk has no free inodes: check it with df -i, and delete files of other programs", zap.String("dir", dir))
	}
	disks.Health.SetOutOfInodes(dir)
}

// checkBytes updates fullDir, and reports whether any disk is close to its reserve.
func (w *spaceWatch) checkBytes() (low bool) {
	h := w.hostCluster.Host
	disks, err := h.Disks.Bytes()
	if err != nil { // the space guard logs the error
		return w.fullDir != ""
	}
	for i, d := range disks {
		reserve := space.ReserveOf(d, h.Config.DiskReserveBytes)
		if d.Free < reserve {
			w.fullDir = h.Disks.Dirs[i]
		}
		low = low || aboveRecovery(d, reserve) < 0
	}
	if !low {
		w.fullDir = ""
	}
	return low
}

// aboveRecovery returns the free space above the point at which a full disk has recovered.
func aboveRecovery(d space.Disk, reserve int64) int64 { return d.Free - reserve - reserve/4 }

// requestReports refreshes the reports of the other hosts. One late response must not stop all
// writes, so a host counts as healthy until it has had reportLifetime to respond.
func (w *spaceWatch) requestReports(ctx context.Context) {
	c, lifetime := w.hostCluster, w.scaled(reportLifetime)
	if w.requesting.IsZero() {
		w.requesting = time.Now()
	}
	others := slices.DeleteFunc(c.Placement.View().Everybody(), func(host uint64) bool { return host == c.Identity.Member })
	var wg sync.WaitGroup
	for _, host := range others {
		if c.Alive(host) {
			wg.Go(func() { c.Fitness.Request(ctx, host) })
		}
	}
	wg.Wait()
	w.peers = map[uint64]*kvdpb.FitnessResponse{}
	for _, host := range others {
		if !c.Alive(host) && time.Since(w.started) > lifetime {
			continue
		}
		w.peers[host] = c.Fitness.Last(host, lifetime)
		if w.peers[host] == nil && time.Since(w.requesting) <= lifetime {
			w.peers[host] = &kvdpb.FitnessResponse{}
		}
	}
}

// decide adds one cluster's replicas to next. It returns the groups that have no running quorum
// without this host.
func (w *spaceWatch) decide(c *cluster.Cluster, next *fitness.Shortage) (alone []uint64) {
	health, self, full := &c.Host.Disks.Health, c.Identity.Member, w.fullDir != ""
	judge := func(voters []uint64) support {
		s := supportOf(voters, func(member uint64) *kvdpb.FitnessResponse {
			if host, err := c.Groups.HostOf(member); err == nil {
				return w.peers[host]
			}
			return nil
		})
		if s < quorumHasSpace && slices.Contains(voters, self) && (full || health.OutOfInodes() != "") {
			next.Needed = true
		}
		return s
	}
	ofPlacement, _ := c.Groups.KnownVoters(placement.Shard) // on error, the list is empty
	judge(slices.Collect(maps.Values(ofPlacement)))
	for _, d := range c.Placement.Map().Live() {
		mine, group := d.ReplicaOn(self), c.Groups.ID(d.Shard)
		if mine == nil {
			continue
		}
		s := judge(votersOf(d))
		r := fitness.Replica{Spare: s >= quorumStores}
		if full && s.pauses(health.Replica(group).Paused) {
			next.PausedDir = w.fullDir
			if r.Paused = !owns(c, d.Shard); r.Paused {
				w.outdated.Store(group, nil)
			}
		}
		_, outdated := w.outdated.Load(group)
		if !full && !outdated {
			continue
		}
		// Without any quorum, the outdated replica is all that serializable reads have.
		r.Bypassed = outdated && replication.IsQuorum(replication.Voters(d, c.Alive), len(votersOf(d))) || r.Paused
		if s == noQuorum && !mine.NonVoting {
			alone = append(alone, group)
			r.MustVote = w.alone.Age(time.Now(), group) >= w.scaled(giveUpAfter)
		}
		next.Replicas[group], next.Low = r, true
	}
	return alone
}

// owns reports whether the local replica has yet to hand over its shard. It needs the log until
// then, to learn the outcome of its last writes.
func owns(c *cluster.Cluster, shard uint64) bool {
	r, ok := c.Manager.Replica(shard)
	if !ok {
		return false
	}
	owner, _ := r.Owner()
	return r.Leads() || owner == c.Identity.Member
}

// support describes what a Raft group's other voters can do without this member. Each value implies
// the ones before it.
type support int

const (
	noQuorum support = iota
	// quorumRuns means that a quorum of them is running.
	quorumRuns
	// quorumStores means that a quorum accepts log entries, which is enough for deletions.
	quorumStores
	// quorumHasSpace means that a quorum has space for further writes.
	quorumHasSpace
)

// supportOf judges a group. report returns nil for this member and for members that are down.
func supportOf(voters []uint64, report func(member uint64) *kvdpb.FitnessResponse) support {
	if len(voters) == 0 {
		return noQuorum
	}
	each := make([]support, len(voters))
	for i, member := range voters {
		switch r := report(member); {
		case r == nil:
		case !fitness.Stores(r):
			each[i] = quorumRuns
		case r.LowOnSpace:
			each[i] = quorumStores
		default:
			each[i] = quorumHasSpace
		}
	}
	slices.Sort(each)
	return each[replication.Tolerates(len(each))] // the weakest member of the best quorum
}

// pauses reports whether a replica on a full disk should be paused. One that is already paused
// stays so while it can, because the writes that it has missed may exceed the disk reserve.
func (s support) pauses(already bool) bool {
	return s == quorumHasSpace || already && s == quorumStores
}

func votersOf(d *kvdpb.Descriptor) (members []uint64) {
	for _, r := range d.Replicas {
		if !r.NonVoting {
			members = append(members, r.Member)
		}
	}
	return members
}
