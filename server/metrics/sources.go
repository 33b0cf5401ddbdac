package metrics

import (
	"slices"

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

// Sources are the components that metrics are read from. All are required unless noted.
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
	// Applied returns the Raft index of etcd's Status. If it is nil, the local replicas are summed.
	Applied func() uint64
	// LeaderChanges returns how often the leader, as reported to clients, has changed.
	LeaderChanges func() uint64
	// Ranges reports which replicas served clients' range requests. It may be nil.
	Ranges func() router.RangeStats
	// Leases returns statistics on client leases. It may be nil.
	Leases func() LeaseStats
	// Integrity returns the number of replica comparisons, and how many found a difference. It may
	// be nil.
	Integrity func() (compared, differed uint64)
	// Damaged returns the number of this member's corrupt replicas. It may be nil.
	Damaged func() int
	// Fragile counts the raft groups that currently tolerate no failure. Only the sequencer's
	// member counts them. It may be nil.
	Fragile func() int
	// Ballast returns the reserved disk space in bytes. It may be nil.
	Ballast func() int64
	// Descriptors returns the connection counts and limits of the file descriptor budget. It may be
	// nil.
	Descriptors func() descriptors.Stats
	// Certificates returns the validity of this member's certificates. It may be nil.
	Certificates func() []*kvdpb.CertificateLife
	// Archiver reports on the continuous backup. It may be nil, and returns nil if backup is
	// disabled.
	Archiver func() *kvdpb.ArchiverReport
	// Limits reports how much of each rate limit this member's clients use. It may be nil.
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
	ballast            int64
	connections        descriptors.Stats
	damaged, fragile   int
	certificates       []*kvdpb.CertificateLife
	archiver           *kvdpb.ArchiverReport
	limits             []*kvdpb.LimitState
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
	}
	// Omit members that were removed. The peer mesh remembers every member that it has dialed, so
	// the metrics would otherwise show them as down.
	snap.peers = slices.DeleteFunc(snap.peers, func(p peer.Status) bool { return !p.Connected && snap.view.Member(p.Member) == nil })
	if s.Ranges != nil {
		snap.ranges = s.Ranges()
	}
	if s.Leases != nil {
		snap.leases = s.Leases()
	}
	if s.Integrity != nil {
		snap.compared, snap.differed = s.Integrity()
	}
	if s.Damaged != nil {
		snap.damaged = s.Damaged()
	}
	if s.Fragile != nil {
		snap.fragile = s.Fragile()
	}
	if s.Certificates != nil {
		snap.certificates = s.Certificates()
	}
	if s.Archiver != nil {
		snap.archiver = s.Archiver()
	}
	if s.Limits != nil {
		snap.limits = s.Limits()
	}
	if s.Ballast != nil {
		snap.ballast = s.Ballast()
	}
	if s.Descriptors != nil {
		snap.connections = s.Descriptors()
	}
	sums := &snap.replicas
	sums.phases = make(map[shard.Phase]int)
	s.Replicas(func(r *shard.Replica) bool {
		sums.phases[r.Phase()]++
		applied, _ := r.Applied()
		sums.applied += applied
		st := r.Stats()
		sums.stats.Claims += st.Claims
		sums.stats.Ended += st.Ended
		sums.stats.LeaseRenewals += st.LeaseRenewals
		sums.stats.Rejected += st.Rejected
		sums.stats.Resent += st.Resent
		sums.stats.RevisionAlarms += st.RevisionAlarms
		return true
	})
	if s.Applied != nil {
		sums.applied = s.Applied()
	}
	sums.applied += snap.view.Index
	return snap
}
