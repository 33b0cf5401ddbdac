package archiver

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxPendingLeases limits the number of lease changes that are kept in memory until they can be
// stored.
const maxPendingLeases = 1 << 20

// listPace spaces out the listings of all leases. It ignores pressure, because the backup would
// lag.
var listPace = pressure.Pace{Idle: 0.05, MinRest: requestPause, MaxRest: time.Minute}

// leaseJournal holds the changes to leases that are not stored yet. The member that writes the
// backup finds them by listing all leases, also while the storage is unavailable. It lists them
// when a member announces a change, and periodically in case an announcement is lost.
type leaseJournal struct {
	// observing allows only one listing of leases at a time. Unlike mu, it is held during requests
	// to the cluster.
	observing ctxMutex
	news      chan struct{}

	mu sync.Mutex
	// listed is when the last listing of leases began. announced is when a member first announced a
	// lease change after that, or zero.
	listed, announced time.Time
	// ttls maps the ID of each lease in the last listing to its TTL.
	ttls map[int64]int64
	// complete is false if the next entry must contain all leases instead of only the changes.
	complete bool
	pending  []leaseEntry
	count    int
	number   int64
	// first is the cluster's revision at the first listing of leases, or 0 until then.
	first int64
}

type leaseEntry struct {
	number  int64
	at      *kvdpb.ArchiveObserved
	changes *kvdpb.ArchiveLeases
}

func (e leaseEntry) size() int { return 1 + len(e.changes.Granted) + len(e.changes.Ended) }

func (j *leaseJournal) run(ctx context.Context, a *Archiver) {
	for {
		began := time.Now()
		j.observe(ctx, a)
		rest := listPace.Rest(time.Since(began))
		if !timeutil.Sleep(ctx, rest) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-j.news:
		case <-time.After(a.intervals.leases - rest):
		}
	}
}

// announce records that a lease has changed. The leases are then listed again as soon as the rate
// limit (listPace) allows.
func (j *leaseJournal) announce() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.announced = cmp.Or(j.announced, time.Now())
	syncutil.Wake(j.news)
}

func (j *leaseJournal) observe(ctx context.Context, a *Archiver) {
	if !j.observing.enter(ctx) {
		return
	}
	defer j.observing.leave()
	short, cancel := context.WithTimeout(ctx, fileAfter)
	defer cancel()
	began := time.Now()
	all, err := a.cfg.Leases(short)
	if err != nil {
		a.log.Debug("cannot list leases for the continuous backup; will retry", zap.Error(err))
		return
	}
	ttls := make(map[int64]int64, len(all))
	for _, l := range all {
		ttls[l.ID] = l.TTL
	}
	since := j.earliestChange(began)
	changes := j.compare(ttls)
	if changes == nil {
		return
	}
	e := leaseEntry{at: a.observedNow(ctx), changes: changes}
	if e.at.First = since.IsZero(); !e.at.First && time.Since(since) > time.Second {
		e.at.SinceMs = since.UnixMilli()
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.number++
	e.number, j.first = j.number, cmp.Or(j.first, e.at.Revision)
	j.pending, j.count = append(j.pending, e), j.count+e.size()
}

func (j *leaseJournal) firstRevision() int64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.first
}

// earliestChange records that the listing of leases that started at began has succeeded. It returns
// the earliest time at which the changes in that listing can have happened, or zero for the first
// listing.
func (j *leaseJournal) earliestChange(began time.Time) time.Time {
	j.mu.Lock()
	defer j.mu.Unlock()
	since := j.listed
	if !j.announced.IsZero() && !since.IsZero() {
		since = j.announced
	}
	j.listed = began
	if !j.announced.After(began) {
		j.announced = time.Time{}
	}
	return since
}

// compare returns the leases that were granted or have ended since the last listing, or nil if
// there are none.
func (j *leaseJournal) compare(ttls map[int64]int64) *kvdpb.ArchiveLeases {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.count > maxPendingLeases {
		j.pending, j.count, j.complete = nil, 0, false
	}
	out := &kvdpb.ArchiveLeases{All: !j.complete}
	for id, ttl := range ttls {
		if old, ok := j.ttls[id]; out.All || !ok || old != ttl {
			out.Granted = append(out.Granted, &kvdpb.ArchiveLease{Id: id, Ttl: ttl})
		}
	}
	for id := range j.ttls {
		if _, ok := ttls[id]; !ok {
			out.Ended = append(out.Ended, id)
		}
	}
	j.ttls, j.complete = ttls, true
	if !out.All && len(out.Granted) == 0 && len(out.Ended) == 0 {
		return nil
	}
	return out
}

// restart makes the next journal entry contain all leases instead of only the changes. This is
// needed after a new base snapshot, which may contain leases that no listing has seen.
func (j *leaseJournal) restart() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.complete = false
}

// knows reports whether the last listing contained all the given leases.
func (j *leaseJournal) knows(ids map[int64]bool) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for id := range ids {
		if _, ok := j.ttls[id]; !ok {
			return false
		}
	}
	return true
}

// due returns the pending lease changes that belong in a log file that ends at revision upto. The
// parameter used holds the IDs of the leases that are attached to keys in that file.
//
// The archiver may have noticed the grant of such a lease only after revision upto. The file still
// needs the lease's TTL, so due appends one extra entry with these grants. That entry has the
// revision math.MaxInt64.
func (j *leaseJournal) due(upto int64, used map[int64]bool) (entries []leaseEntry) {
	j.mu.Lock()
	defer j.mu.Unlock()
	n := slices.IndexFunc(j.pending, func(e leaseEntry) bool { return e.at.Revision > upto })
	if n < 0 {
		return slices.Clone(j.pending)
	}
	entries = slices.Clone(j.pending[:n])
	if len(used) == 0 {
		return entries
	}
	early := &kvdpb.ArchiveLeases{}
	for _, e := range j.pending[n:] {
		for _, g := range e.changes.Granted {
			if used[g.Id] {
				early.Granted = append(early.Granted, g)
			}
		}
	}
	if len(early.Granted) > 0 {
		entries = append(entries, leaseEntry{at: &kvdpb.ArchiveObserved{Revision: math.MaxInt64}, changes: early})
	}
	return entries
}

// stored drops the pending entries up to and including number, because they are now in the backup.
func (j *leaseJournal) stored(number int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	n := 0
	for ; n < len(j.pending) && j.pending[n].number <= number; n++ {
		j.count -= j.pending[n].size()
	}
	j.pending = slices.Delete(j.pending, 0, n)
}
