package archiver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// incidentLasts is how long the loss or corruption of backup files is reported as a problem.
	// After that, the status still lists the resulting gap until the gap is older than the
	// retention period. Points in time after the next base snapshot are restorable again.
	incidentLasts = 24 * time.Hour
	// failuresTolerated is how many consecutive attempts to store a base snapshot, or to run
	// maintenance, may fail before the status reports a problem.
	failuresTolerated = 2
	// undeliveredAfter is how long the watch may fail to deliver an existing revision before the
	// status reports that as the cause of the lag.
	undeliveredAfter = 30 * time.Second
)

// progress is the state of this member's backup job, from which the backup status is built.
type progress struct {
	// job is nil while this member is not writing the backup.
	job *job
	// stored is the last stored revision, and storedAt when this job last stored a file that
	// brought the backup forward.
	stored   int64
	storedAt time.Time
	// backlog is the cluster's revision at the start of this job.
	backlog int64
	// waiting is the time since which changes have been waiting to be stored, or zero if there are
	// none.
	waiting time.Time
	err     error

	base, maintenance failures
	// baseRequests counts the operator requests for a base snapshot that are still pending.
	baseRequests int
	// incident describes the most recently discovered loss or corruption of backup files.
	// incidentAt is the time of that discovery.
	incident   string
	incidentAt time.Time
	// conflict describes the timelines that ran at the same time, or is empty.
	conflict string

	// timeline names the backup's timeline, and newest is its newest base snapshot. windows are the
	// time ranges that can be restored, and gaps are the gaps in the backup. Archiver.listed
	// computes these fields from the stored backup files.
	timeline string
	newest   archive.Base
	windows  []archive.Window
	gaps     []archive.GapError
}

// failures counts consecutive failures.
type failures struct {
	count int
	last  error
}

func (f *failures) note(err error) {
	f.count, f.last = f.count+1, err
	if err == nil {
		f.count = 0
	}
}

func (a *Archiver) update(fn func(p *progress)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	fn(&a.mu.progress)
}

// failed records that a log file could not be stored. The error is reported until a log file is
// stored successfully.
func (a *Archiver) failed(err error) {
	a.update(func(p *progress) { p.err, p.waiting = err, cmp.Or(p.waiting, time.Now()) })
}

// look starts measuring the backup's lag if the cluster has revisions that are not stored yet.
func (a *Archiver) look() {
	a.update(func(p *progress) {
		if p.job != nil && p.waiting.IsZero() && a.cfg.Newest().Revision > p.stored {
			p.waiting = time.Now()
		}
	})
}

// resumed records the last revision that earlier writers have stored, and takes over their lag.
func (a *Archiver) resumed(revision int64) {
	inherited := time.Now().Add(-lagBehind(a.cfg.Newest(), a.until(revision)))
	a.update(func(p *progress) {
		p.stored = revision
		if revision < p.backlog && inherited.Before(p.waiting) {
			p.waiting = inherited
		}
	})
}

// stored records that log file l was stored, and updates the backup's lag.
func (a *Archiver) stored(l archive.Log) {
	now, newest := time.Now(), a.cfg.Newest()
	lag := lagBehind(newest, l.Time)
	a.update(func(p *progress) {
		if l.To <= p.stored && newest.Revision > l.To && !p.waiting.IsZero() {
			// The storage works, but the file has none of the waiting changes.
			p.storedAt, p.err = cmp.Or(p.storedAt, now), nil
			if min(now.Sub(p.waiting), now.Sub(p.storedAt)) >= undeliveredAfter {
				p.err = fmt.Errorf("cannot read revision %d, and later changes wait for it. "+
					"A shard may have lost quorum; check `kvctl status`", l.To+1)
			}
			return
		}
		// Only changes from before the job began can have waited longer than it has observed.
		if l.To >= p.backlog {
			lag = min(lag, now.Sub(cmp.Or(p.waiting, now)))
		}
		p.stored, p.storedAt, p.err, p.waiting = l.To, now, nil, time.Time{}
		if newest.Revision > l.To {
			p.waiting = now.Add(-lag)
		}
	})
}

// lagBehind returns the lag of a backup whose first unstored revision has the timestamp t. The
// newest revision's timestamp guards against a local clock that is behind the sequencer's.
func lagBehind(newest archive.PointInTime, t time.Time) time.Duration {
	return max(newest.Time.Sub(t), time.Since(t), 0)
}

func (a *Archiver) based(err error)      { a.update(func(p *progress) { p.base.note(err) }) }
func (a *Archiver) maintained(err error) { a.update(func(p *progress) { p.maintenance.note(err) }) }

func (a *Archiver) incident(text string) {
	a.update(func(p *progress) { p.incident, p.incidentAt = text, time.Now() })
}

// listed recomputes the restorable time ranges, the gaps and the newest base snapshot from the
// backup files that are not corrupt.
func (a *Archiver) listed(usable func() *archive.Catalog) {
	a.update(func(p *progress) {
		c := usable()
		p.timeline, p.windows, p.gaps, p.newest = c.Timeline.String(), c.Windows(), c.Gaps(), archive.Base{}
		if n := len(c.Bases); n > 0 {
			p.newest = c.Bases[n-1]
		}
	})
}

func (a *Archiver) baseWanted() (requests int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.baseRequests
}

func (a *Archiver) newestBase() archive.Base {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.newest
}

// recent reports whether a gap in the backup still counts as a problem: either no base snapshot
// follows it, or the first one that does is younger than incidentLasts.
func (p *progress) recent(gap archive.GapError) bool {
	i := slices.IndexFunc(p.windows, func(w archive.Window) bool { return w.From.Revision >= gap.From })
	return i < 0 || time.Since(p.windows[i].From.Time) < incidentLasts
}

// problem describes the most important fault other than lag, or returns "".
func (p *progress) problem() string {
	n := len(p.gaps)
	switch {
	case p.base.count > failuresTolerated && p.base.last != nil:
		return p.base.last.Error()
	case p.incident != "" && time.Since(p.incidentAt) < incidentLasts:
		return p.incident
	case n > 0 && p.recent(p.gaps[n-1]):
		return fmt.Sprintf("the changes of revisions %d to %d cannot be restored", p.gaps[n-1].From, p.gaps[n-1].To)
	case p.maintenance.count > failuresTolerated:
		return p.maintenance.last.Error()
	}
	return ""
}

// Describe returns this member's status report for the continuous backup, or nil if backup is
// disabled.
func (a *Archiver) Describe() *kvdpb.ArchiverReport {
	own := a.describe()
	if a.included == nil {
		return own
	}
	included := a.included.describe()
	if own == nil {
		return included
	}
	own.AlsoIncluded = included
	return own
}

func (a *Archiver) describe() *kvdpb.ArchiverReport {
	where := a.destination()
	if where.target == "" {
		return nil
	}
	keep := clusterstate.BackupKeep(a.settings())
	a.mu.Lock()
	defer a.mu.Unlock()
	p := &a.mu.progress
	if p.job == nil || p.job.where != where {
		p = &progress{} // ignore the progress of a job for a previous destination
	}
	r := &kvdpb.ArchiverReport{
		Target: where.target, Writing: p.job != nil, Revision: p.stored, Line: p.timeline,
		Problem:  strings.Trim(p.problem()+"; "+p.conflict, "; "),
		KeepDays: uint32(keep / (24 * time.Hour)), Included: a.turn.included, SnapshotPending: p.baseRequests > 0,
	}
	if !p.waiting.IsZero() {
		r.BehindSeconds = int64(time.Since(p.waiting).Seconds())
	}
	if !p.storedAt.IsZero() {
		r.StoredMs = p.storedAt.UnixMilli()
	}
	if err := cmp.Or(p.err, p.base.last); err != nil {
		r.Error = err.Error()
	}
	if len(p.windows) > 0 {
		r.BaseRevision, r.BaseSeconds = p.newest.Revision, int64(time.Since(p.newest.Time).Seconds())
		r.OldestMs = p.windows[0].From.Time.UnixMilli()
	}
	for _, w := range p.windows {
		r.Windows = append(r.Windows, &kvdpb.ArchiverWindow{
			FromRevision: w.From.Revision, FromMs: w.From.Time.UnixMilli(), ToRevision: w.To.Revision, ToMs: w.To.Time.UnixMilli(),
		})
	}
	if to, err := backuptarget.ParseRecipients(where.keys); err == nil {
		r.Keys = uint32(to.Len())
	}
	if n := len(p.gaps); n > 0 {
		r.GapFrom, r.GapTo = p.gaps[n-1].From, p.gaps[n-1].To
	}
	if lost := a.cfg.Oldest() - 1; p.err != nil && p.stored > 0 && p.stored < lost {
		r.GapFrom, r.GapTo = p.stored+1, lost // the cluster has discarded these unstored revisions
	}
	return r
}
