package metrics

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/watch"
)

// Sources are the components that metrics are read from. All are required.
type Sources struct {
	Member   uint64
	Raft     func() multiraft.Stats
	Stores   func() mvcc.EngineStats
	Peers    func() []peer.Status
	Links    func() []router.LinkStats
	Watches  func() watch.Stats
	View     func() *clusterstate.View
	Counters *sequencer.Counters
	// Replicas calls a function with each replica of the member.
	Replicas func(func(*shard.Replica) bool)
	// Applied returns the Raft index of etcd's Status.
	Applied func() uint64
	// LeaderChanges returns how often the leader, as reported to clients, has changed.
	LeaderChanges func() uint64
	// Ranges reports which replicas served clients' range requests.
	Ranges func() router.RangeStats
	// Leases returns statistics on client leases.
	Leases func() LeaseStats
	// Integrity returns the number of replica comparisons, and how many found a difference.
	Integrity func() (compared, differed uint64)
	// Corrupt returns the number of this member's corrupt replicas.
	Corrupt func() int
	// Fragile counts the raft groups that currently tolerate no failure. Only the sequencer's
	// member counts them.
	Fragile func() int
	// Ballast returns the reserved disk space in bytes.
	Ballast func() int64
	// Descriptors returns the connection counts and limits of the file descriptor budget.
	Descriptors func() descriptors.Stats
	// Certificates returns the validity of this member's certificates.
	Certificates func() []*kvdpb.CertificateLife
	// Archiver reports on the continuous backup. It returns nil if backup is disabled.
	Archiver func() *kvdpb.ArchiverReport
	// Limits reports how much of each rate limit this member's clients use.
	Limits func() []*kvdpb.LimitState
}

// snapshot holds the counters of all components for one scrape.
type snapshot struct {
	Sources
	raft    multiraft.Stats
	stores  mvcc.EngineStats
	peers   []peer.Status
	links   []router.LinkStats
	ranges  router.RangeStats
	watches watch.Stats
	view    *clusterstate.View
	leases  LeaseStats
	// compared and differed are the results of Sources.Integrity.
	compared, differed uint64
	connections        descriptors.Stats
	archiver           *kvdpb.ArchiverReport
	replicas           replicaSums
}

// replicaSums holds the totals over this member's replicas.
type replicaSums struct {
	// phases counts the replicas in each ownership phase.
	phases map[shard.Phase]int
	// applied is the sum of applied raft indexes.
	applied uint64
	stats   shard.Stats
}

func (s Sources) takeSnapshot() *snapshot {
	snap := &snapshot{
		Sources: s, raft: s.Raft(), stores: s.Stores(), peers: s.Peers(), links: s.Links(), watches: s.Watches(), view: s.View(),
		ranges: s.Ranges(), leases: s.Leases(), archiver: s.Archiver(), connections: s.Descriptors(),
	}
	snap.compared, snap.differed = s.Integrity()
	// Omit members that were removed. The peer mesh remembers every member that it has dialed, so
	// the metrics would otherwise show them as down.
	snap.peers = slices.DeleteFunc(snap.peers, func(p peer.Status) bool { return !p.Connected && snap.view.Member(p.Member) == nil })
	sums := &snap.replicas
	sums.phases = make(map[shard.Phase]int)
	s.Replicas(func(r *shard.Replica) bool {
		sums.phases[r.Phase()]++
		st := r.Stats()
		sums.stats.Claims += st.Claims
		sums.stats.Ended += st.Ended
		sums.stats.LeaseRenewals += st.LeaseRenewals
		sums.stats.Rejected += st.Rejected
		sums.stats.Resent += st.Resent
		sums.stats.RevisionAlarms += st.RevisionAlarms
		return true
	})
	sums.applied = s.Applied() + snap.view.Index
	return snap
}

// LeaseStats holds the lease metrics since the member started.
type LeaseStats struct {
	// Granted, Revoked, Renewed and Expired count the lease operations on this member.
	Granted, Revoked, Renewed, Expired uint64
	// TTLs are the times to live that leases were granted with.
	TTLs timeutil.HistogramSnapshot
}

// The buckets of the lease TTL histogram are the same as etcd's: from 1 second to 3 months.
const (
	lowestTTL  = time.Second
	ttlBuckets = 24
)
