package archiver

import (
	"context"
	"path"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
)

// A bucket bills each request. An idle tenant in its host cluster's backup therefore puts its
// heartbeats into its member's shared file (archive.HeartbeatSharer). It stores a file of its own,
// checks for copies of the cluster and lists the storage only once per idleEvery.

const (
	idleEvery = time.Hour
	// alertFor is how long idle tenants check for copies every minute after their host cluster has
	// changed its timeline. A copy that took over that timeline takes over theirs too.
	alertFor = 10 * time.Minute
)

// sharing is the state of a writer that may share its heartbeats.
type sharing struct {
	// hostTarget is the host cluster's target, and dir the tenant's directory in it. Both are empty
	// if the writer never shares.
	hostTarget, dir string
	// ownFile is when the writer last stored a file of its own.
	ownFile time.Time
	// hostTimelines is the host cluster's number of timelines, and alerted is when it last changed.
	hostTimelines uint32
	alerted       time.Time
	// idle is set from a shared heartbeat until the next change is stored.
	idle atomic.Bool
}

// beginSharing lets the writer share its heartbeats if it writes a tenant's part of a backup in a
// bucket.
func (w *writer) beginSharing(where backuptarget.Target) {
	if w.a.host == nil || where.Bucket == "" {
		return
	}
	s, tenants := &w.sharing, path.Dir(where.Prefix)
	s.dir, s.hostTimelines = path.Join(path.Base(tenants), path.Base(where.Prefix))+"/", w.a.host.HostTimelines()
	if where.Prefix = path.Dir(tenants); where.Prefix == "." {
		where.Prefix = ""
	}
	s.hostTarget = where.String()
}

// heartbeatDue reports whether an idle writer should record that nothing has changed. Writers that
// share do so early in each minute, so that one request stores all their heartbeats.
func (w *writer) heartbeatDue() bool {
	every := w.a.intervals.heartbeat
	if w.sharing.dir == "" {
		return time.Since(w.stored) >= every
	}
	offset := time.Duration(w.token) * time.Microsecond % archive.HeartbeatWindow
	return time.Since(w.stored) >= every || time.Now().Add(-offset).Truncate(every).Add(offset).After(w.stored)
}

// mayShare reports whether f is a heartbeat that need not be a file of its own.
func (w *writer) mayShare(f *file) bool {
	s := &w.sharing
	if s.dir == "" {
		return false
	}
	if lines := w.a.host.HostTimelines(); lines != s.hostTimelines {
		s.hostTimelines, s.alerted = lines, time.Now()
	}
	return f.log.Empty() && !f.state && w.a.cfg.Newest().Revision <= f.log.To &&
		time.Since(s.ownFile) < idleEvery && time.Since(s.alerted) >= alertFor &&
		w.a.settings().GetBackupFormat() != "etcd" // which promises that each tenant has all its files
}

// shareHeartbeat passes heartbeat f to the member's shared file, and reports whether it did.
func (w *writer) shareHeartbeat(ctx context.Context, f *file) (bool, error) {
	s, heartbeat := &w.sharing, f.log
	if err := w.noteProgress(ctx, heartbeat); err != nil {
		return false, err
	}
	shared := w.a.host.Share(s.hostTarget, s.dir+w.timeline.Prefix()+heartbeat.Name(), f.content, func() {
		if ctx.Err() == nil {
			w.record(func(v *inventory) { v.shared = heartbeat })
			w.a.update(func(p *progress) { p.storedAt = time.Now() })
		}
	})
	s.idle.Store(shared)
	if shared {
		w.file, w.stored = nil, time.Now()
	}
	return shared, nil
}

// storedOwn records that the writer has stored log file l itself, which replaces its shared
// heartbeat.
func (w *writer) storedOwn(l archive.Log) {
	if s := &w.sharing; s.dir != "" {
		s.ownFile = time.Now()
		if !l.Empty() {
			s.idle.Store(false)
		}
		w.a.host.Share(s.hostTarget, s.dir+w.timeline.Prefix()+l.Name(), nil, nil)
	}
}
