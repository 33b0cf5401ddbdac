package archiver

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// file is a log file that is being filled in memory.
type file struct {
	w      *archive.Writer
	opened time.Time
	// leases holds the IDs of the leases that are attached to keys in the file.
	leases map[int64]bool

	// The other fields are set by finish.
	log     archive.Log
	content []byte
	// state is set for a "state file": a log file that has no revisions, but has changes to users,
	// roles or leases.
	state bool
	// lastAuth is the last state of users and roles that was added to the file, if any. lastLease
	// is the sequence number of the last entry of lease changes that was added to the file.
	lastAuth  authEntry
	lastLease int64
	// config is the last cluster configuration that was added to the file, if any. configBase is
	// the backup's newest base snapshot (full copy of the store) at that time.
	config     configEntry
	configBase archive.Base
	// compacted is the compaction revision that the file records.
	compacted int64
}

// open starts a new in-memory log file, unless one is already being filled.
func (w *writer) open() error {
	if w.file != nil {
		return nil
	}
	head := &kvdpb.ArchiveHead{ClusterId: w.timeline.Cluster, From: w.from, Run: uint64(w.token), MemberId: w.a.cfg.Member, Version: version.Version}
	out, err := archive.NewWriter(head, w.to)
	w.file = &file{w: out, opened: time.Now(), leases: map[int64]bool{}}
	return err
}

// finish completes log file f. It adds the revisions' timestamps, the changes to users, roles and
// leases, and the state hashes, and then encodes the file.
func (w *writer) finish(ctx context.Context, f *file) (err error) {
	if !w.job.leases.knows(f.leases) {
		w.job.leases.observe(ctx, w.a)
	}
	w.a.observeAuth(ctx)
	f.log = archive.Log{From: w.from, To: w.upto, Run: w.token}
	if err := w.addObserved(f); err != nil {
		return err
	}
	if f.log.Time, err = w.endTime(ctx); err != nil {
		return err
	}
	if f.log.Empty() && f.log.To == w.last.To && !f.log.Time.After(w.last.Time) {
		f.log.Time = w.last.Time.Add(time.Millisecond) // the name must differ from that of the previous file
	}
	for _, m := range w.a.cfg.PointsInTime(w.from, w.upto) {
		if err := f.w.PointInTime(&kvdpb.ArchiveMoment{Revision: m.Revision, AtMs: m.Time.UnixMilli()}); err != nil {
			return err
		}
	}
	if err := w.addConfig(f); err != nil {
		return err
	}
	if err := f.w.State(nil, nil, w.hashes.take()); err != nil {
		return err
	}
	f.compacted = max(w.a.cfg.View().CompactRevision, 1)
	f.w.Compacted(f.compacted)
	if f.log.Empty() && w.compactionDue() {
		f.state = true
	}
	stateMs := int64(0)
	if f.state {
		stateMs = f.log.Time.UnixMilli()
	}
	f.w.Link(stateMs, w.stateMs)
	f.content, err = f.w.Finish(w.upto)
	f.log.Size = int64(len(f.content))
	return err
}

// addObserved adds the pending changes to users, roles and leases to log file f.
func (w *writer) addObserved(f *file) error {
	auth, leases := w.a.auth.due(w.auth.number, w.from, w.upto), w.job.leases.due(w.upto, f.leases)
	f.state = f.log.Empty() && len(auth)+len(leases) > 0
	if len(auth) == 0 && w.stateMs != 0 && !f.log.Empty() && w.auth.auth != nil {
		// Repeat the latest users and roles in this file, so that a restore still has them if the
		// preceding state file is lost.
		auth = append(auth, w.auth)
	}
	for _, e := range auth {
		if err := f.w.Observed(e.at, nil, e.auth); err != nil {
			return err
		}
		f.lastAuth = e
	}
	for _, e := range leases {
		if err := f.w.Observed(e.at, e.changes, nil); err != nil {
			return err
		}
		f.lastLease = max(f.lastLease, e.number)
	}
	return nil
}

// observed reports whether a compaction, or changes to users, roles or leases, wait to be stored.
func (w *writer) observed() bool {
	return w.compactionDue() || len(w.a.auth.due(w.auth.number, w.from, w.upto)) > 0 || len(w.job.leases.due(w.upto, nil)) > 0
}

// compactionDue reports whether the cluster has compacted since the writer's last file.
func (w *writer) compactionDue() bool { return w.a.cfg.View().CompactRevision > max(w.compacted, 1) }

// datingTimeout limits the wait for a revision's timestamp, which the cluster normally records
// within about a second. datingPoll is how often the timestamp is looked up meanwhile.
const (
	datingTimeout = 3 * time.Second
	datingPoll    = 50 * time.Millisecond
)

// endTime returns the time for the name of a log file that ends at revision w.upto. A restore to an
// earlier time trusts the file to have all revisions up to that time, and their timestamps. The
// current time is not enough: after a pause or an outage, or while a shard lacks quorum, much older
// revisions may still be undelivered or undated.
func (w *writer) endTime(ctx context.Context) (time.Time, error) {
	a := w.a
	if a.cfg.Newest().Revision > w.upto {
		return a.until(w.upto), nil
	}
	asked := nameTime(time.Now())
	current, err := a.cfg.Current(ctx)
	if err != nil {
		return time.Time{}, fmt.Errorf("get the current revision: %w", err)
	}
	sparse := a.cfg.View().TimestampInterval() > time.Second
	// Count the attempts instead of setting a deadline, which a pause would use up.
	for left := datingTimeout / datingPoll; left > 0 && !sparse && a.cfg.Newest().Revision < min(current, w.upto+1); left-- {
		if !timeutil.Sleep(ctx, datingPoll) {
			return time.Time{}, ctx.Err()
		}
	}
	switch newest := a.cfg.Newest(); {
	case newest.Revision > w.upto:
		return a.until(w.upto), nil
	case current <= w.upto || sparse:
		return asked, nil
	case newest.Time.After(w.last.Time):
		return nameTime(newest.Time), nil
	}
	return w.last.Time, nil
}

// until returns the time at which revision stopped being the cluster's current revision. That is
// the earliest timestamp that the cluster has recorded for any later revision. If there is none,
// until returns the current time.
func (a *Archiver) until(revision int64) time.Time {
	if a.cfg.Newest().Revision > revision {
		if some := a.cfg.PointsInTime(revision+1, math.MaxInt64); len(some) > 0 {
			return nameTime(some[0].Time)
		}
	}
	return nameTime(time.Now())
}

// nameTime truncates t to milliseconds in UTC, so that it equals the time parsed from a backup
// file's name.
func nameTime(t time.Time) time.Time { return time.UnixMilli(t.UnixMilli()).UTC() }
