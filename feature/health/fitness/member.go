package fitness

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// failoverTime is how long a member may be unable to reach a sequencer before it counts as
	// impaired and hands its shards over.
	failoverTime = 2 * time.Second
	// Another member's report is refreshed after refreshAfter and ignored after reportExpiry.
	refreshAfter = 400 * time.Millisecond
	reportExpiry = 1500 * time.Millisecond
	// RequestTimeout limits the request for a report, at the default election timeout.
	RequestTimeout = time.Second
	// pausedExpiry replaces reportExpiry for readiness probes, which often come every 10 seconds.
	pausedExpiry = 15 * time.Second
)

// Link is the state of a member's connection to the sequencer.
type Link uint8

const (
	// Direct means that the member is the sequencer or is directly connected to it.
	Direct Link = iota
	// Relayed means that the direct link is broken and another member relays.
	Relayed
	// Missing means that no sequencer is known or reachable.
	Missing
)

// Config holds the dependencies of a Member. All are required.
type Config struct {
	Election time.Duration
	Disk     *Disk
	// Stall returns how long the oldest unfinished write has been waiting for the disk.
	Stall func() time.Duration
	// Link returns the state of this member's connection to the sequencer. Relayed lists this
	// member's connections that go through a relay. Both must be cheap.
	Link    func() Link
	Relayed func() []*kvdpb.RelayedLink
	// Missing returns the members to which a needed connection is missing, each with the reason. It
	// may wait briefly for connections that are being established.
	Missing func(context.Context) map[uint64]error
	// Request is poll.Reports.Request.
	Request func(context.Context, uint64, *kvdpb.SectionsRequest) (*kvdpb.Sections, error)
	// Changed is called when a report of another member has arrived. It must not block.
	Changed func()
}

// Member tracks whether this member is healthy enough to own shards in one cluster, and caches the
// same information about the other members. It is safe for concurrent use.
type Member struct {
	cfg Config

	mu sync.Mutex
	// missingSince is the time since which this member has been unable to reach a sequencer. It is
	// zero while a sequencer is reachable.
	missingSince time.Time
	linkImpaired bool
	peers        map[uint64]*peer
}

type peer struct {
	// last is the member's newest report.
	last poll.Received
	// refreshed is when the last background request ended. silent is set if that request failed,
	// and no report has arrived since.
	refreshed          time.Time
	refreshing, silent bool
}

// New returns a Member that starts out healthy.
func New(cfg Config) *Member { return &Member{cfg: cfg, peers: map[uint64]*peer{}} }

// Observe samples the link to the sequencer. Call it periodically.
func (m *Member) Observe(now time.Time) {
	link := m.cfg.Link()
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case link != Missing:
		m.missingSince = time.Time{}
	case m.missingSince.IsZero():
		m.missingSince = now
	}
	m.linkImpaired = link == Relayed || link == Missing && now.Sub(m.missingSince) >= m.scaled(failoverTime)
}

// Impaired reports whether this member should hand its shards over to other members, because its
// disk is slow or it has no direct connection to the sequencer.
func (m *Member) Impaired() bool { return m.Impairment() != "" }

// Impairment returns why this member is impaired, as a phrase that follows the member's name. It
// returns "" if the member is healthy.
func (m *Member) Impairment() string {
	slow, _ := m.cfg.Disk.State()
	switch full, badLink := m.cfg.Disk.fullness(), m.hasBadLink(); {
	case full != "":
		return full
	case slow:
		return "has a slow disk"
	case badLink && m.cfg.Link() == Relayed:
		return "reaches the leader only through another member"
	case badLink:
		return "has no contact with a leader"
	}
	return ""
}

func (m *Member) hasBadLink() bool {
	m.mu.Lock()
	impaired := m.linkImpaired
	m.mu.Unlock()
	return impaired && m.cfg.Link() != Direct // the link may have recovered since the sample
}

// Report returns this member's report. It does not wait for the disk.
func (m *Member) Report(ctx context.Context) *kvdpb.FitnessResponse {
	missing := m.missingLinks(ctx)
	slow, recent := m.cfg.Disk.State()
	link, shortage := m.cfg.Link(), m.cfg.Disk.Shortage()
	return &kvdpb.FitnessResponse{
		NoSequencer: link != Direct, SlowDisk: slow, RecentSlowSync: recent, Relayed: m.cfg.Relayed(),
		SequencerRelayed: link == Relayed, OutOfInodes: m.cfg.Disk.OutOfInodes(),
		LowOnSpace: shortage.Low, PausedForSpace: shortage.PausedDir, Missing: missing,
		Stalled: m.cfg.Stall() >= m.scaled(slowSync),
	}
}

func (m *Member) missingLinks(ctx context.Context) (all []*kvdpb.MissingLink) {
	missing := m.cfg.Missing(ctx)
	for _, member := range slices.Sorted(maps.Keys(missing)) {
		// The error can quote another process, and protobuf rejects invalid UTF-8.
		all = append(all, &kvdpb.MissingLink{MemberId: member, Reason: strings.ToValidUTF8(missing[member].Error(), "?")})
	}
	return all
}

// Request requests and caches the report of another member. It returns nil if the member does not
// respond.
func (m *Member) Request(ctx context.Context, member uint64) *kvdpb.FitnessResponse {
	ctx, cancel := context.WithTimeout(ctx, m.scaled(RequestTimeout))
	defer cancel()
	report, err := m.cfg.Request(ctx, member, &kvdpb.SectionsRequest{Fitness: true})
	if err != nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.peerLocked(member)
	p.last, p.silent = poll.Received{Sections: report, At: time.Now()}, false
	return report.Fitness
}

// Last returns the newest report of another member, or nil if it is not younger than maxAge.
func (m *Member) Last(member uint64, maxAge time.Duration) *kvdpb.FitnessResponse {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.peerLocked(member).within(maxAge)
}

func (m *Member) peerLocked(member uint64) *peer {
	if m.peers[member] == nil {
		m.peers[member] = &peer{}
	}
	return m.peers[member]
}

func (p *peer) within(maxAge time.Duration) *kvdpb.FitnessResponse {
	if time.Since(p.last.At) >= maxAge {
		return nil
	}
	return p.last.Fitness
}

// Accepts reports whether member is healthy enough to be the target of a planned ownership
// handover. It does not block. If there is no recent report from member, it returns false and
// requests one; Config.Changed is called when the report arrives.
func (m *Member) Accepts(member uint64) bool { return m.accepts(m.cached(member)) }

// AcceptsNow is like Accepts, but waits for a new report.
func (m *Member) AcceptsNow(ctx context.Context, member uint64) bool {
	return m.accepts(m.Request(ctx, member))
}

func (m *Member) accepts(r *kvdpb.FitnessResponse) bool {
	// A member with a slow disk is normally no target for a handover. Accept it anyway if this
	// member's disk is still slow too, because this member is then no better as an owner.
	slow, recent := m.cfg.Disk.State()
	return Stores(r) && !r.Stalled && !r.NoSequencer && (!r.SlowDisk || slow && recent)
}

// Relieves reports whether member would clearly be a better shard owner than this member, which has
// a slow disk or a bad link. Like Accepts, it does not block.
func (m *Member) Relieves(member uint64) bool {
	r := m.cached(member)
	if r.GetStalled() {
		return false
	}
	if r.GetSequencerRelayed() && Stores(r) && m.hasBadLink() && m.cfg.Link() == Missing {
		return true // this member cannot serve at all, so even a target that needs a relay is better
	}
	if m.cfg.Disk.fullness() != "" {
		// This member's disk is full, so even a target with a slow disk is better.
		return Stores(r) && !r.NoSequencer
	}
	return r != nil && !r.NoSequencer && (m.hasBadLink() || !r.SlowDisk && !r.RecentSlowSync)
}

// Healthy reports whether another member can serve clients without delay. Like Accepts, it does not
// block, and returns false until a report has arrived.
func (m *Member) Healthy(member uint64) bool {
	r := m.cached(member)
	return Stores(r) && !r.Stalled && !r.SlowDisk && (!r.NoSequencer || r.SequencerRelayed)
}

// Stores reports whether a member has responded, and all its replicas accept log entries.
func Stores(r *kvdpb.FitnessResponse) bool {
	return r != nil && r.OutOfInodes == "" && r.PausedForSpace == ""
}

// Paused reports whether another member has recently reported paused replicas. Like Accepts, it
// does not block.
func (m *Member) Paused(member uint64) bool {
	return m.cachedWithin(member, pausedExpiry).GetPausedForSpace() != ""
}

func (m *Member) cached(member uint64) *kvdpb.FitnessResponse {
	return m.cachedWithin(member, reportExpiry)
}

func (m *Member) cachedWithin(member uint64, expiry time.Duration) *kvdpb.FitnessResponse {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.peerLocked(member)
	if time.Since(p.refreshed) >= refreshAfter && !p.refreshing {
		p.refreshing = true
		go m.refresh(member, p)
	}
	if p.silent {
		return nil
	}
	return p.within(m.scaled(expiry))
}

func (m *Member) refresh(member uint64, p *peer) {
	report := m.Request(context.Background(), member)
	m.mu.Lock()
	p.refreshed, p.refreshing, p.silent = time.Now(), false, report == nil
	m.mu.Unlock()
	m.cfg.Changed()
}

func (m *Member) scaled(d time.Duration) time.Duration {
	return timeutil.ScaleTimeout(d, m.cfg.Election)
}
