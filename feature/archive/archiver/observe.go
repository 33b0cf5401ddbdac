package archiver

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// observeTimeout limits the request for the current revision, which is recorded with an
	// observed change to users, roles or leases.
	observeTimeout = time.Second
	// maxAuthEntries and maxAuthBytes limit the number and the total size of the recent states of
	// users and roles that an authJournal holds.
	maxAuthEntries = 1024
	maxAuthBytes   = 16 << 20
	// maxAuthRate is how many changes per second get their own entry in the auth journal; faster
	// changes are combined. The limit exists because each entry holds all users and roles.
	maxAuthRate = 10
)

// observedNow returns the current revision and time, as the timestamp of a change that has just
// been observed.
func (a *Archiver) observedNow(ctx context.Context) *kvdpb.ArchiveObserved {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	revision, err := a.cfg.Current(ctx)
	if err != nil {
		revision = a.cfg.Newest().Revision
	}
	return &kvdpb.ArchiveObserved{Revision: revision, AtMs: time.Now().UnixMilli()}
}

// ctxMutex is a mutex whose waiters give up when their context ends. It may therefore be held
// during a network request.
type ctxMutex chan struct{}

func (t ctxMutex) enter(ctx context.Context) bool {
	select {
	case t <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (t ctxMutex) leave() { <-t }

// authJournal holds the recent states of users and roles. Every member keeps a journal while backup
// is enabled, so a member that takes over as the backup's writer knows when users and roles
// changed.
type authJournal struct {
	// observing serializes calls of observeAuth. Unlike mu, it is held during the request for the
	// cluster's revision.
	observing ctxMutex
	state     *authstate.State
	// stale is set if backup was disabled for a while, so that the journal may have missed changes.
	stale bool

	mu      sync.Mutex
	entries []authEntry
	number  int64
}

// authEntry is one state of users and roles. It is never modified.
type authEntry struct {
	number int64
	at     *kvdpb.ArchiveObserved
	auth   *kvdpb.ArchiveAuth
	bytes  int
}

// watchState reacts to each change of the cluster state until ctx ends: it checks for a migration,
// and records the configuration, users and roles for the backup.
func (a *Archiver) watchState(ctx context.Context) {
	for {
		changed := a.cfg.Changed()
		a.observeStandby(ctx)
		a.observeConfig()
		a.observeAuth(ctx)
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (a *Archiver) observeAuth(ctx context.Context) {
	j := &a.auth
	if !j.observing.enter(ctx) {
		return
	}
	defer j.observing.leave()
	if a.destination().target == "" {
		j.stale = true
		return
	}
	state := a.cfg.View().Auth
	if state == j.state && !j.stale {
		return
	}
	contents := backup.AuthContents(state)
	auth, err := archive.EncodeAuth(&contents)
	if err != nil {
		a.log.Error("cannot encode users and roles for the continuous backup", zap.Error(err))
		return
	}
	j.state = state
	if !j.stale && proto.Equal(auth, j.newest()) {
		return
	}
	j.add(authEntry{at: a.observedNow(ctx), auth: auth, bytes: proto.Size(auth)}, j.stale)
	j.stale = false
}

func (j *authJournal) newest() *kvdpb.ArchiveAuth {
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := len(j.entries); n > 0 {
		return j.entries[n-1].auth
	}
	return nil
}

func (j *authJournal) add(e authEntry, reset bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if reset {
		j.entries = nil
	}
	if n := len(j.entries); n > 0 {
		e.at.Revision = max(e.at.Revision, j.entries[n-1].at.Revision)
		if n > maxAuthRate && e.at.AtMs-j.entries[n-maxAuthRate].at.AtMs < 1000 {
			j.entries = j.entries[:n-1]
		}
	}
	j.number++
	e.number = j.number
	j.entries = append(j.entries, e)
	bytes := 0
	for _, e := range j.entries {
		bytes += e.bytes
	}
	for len(j.entries) > maxAuthEntries || bytes > maxAuthBytes && len(j.entries) > 1 {
		bytes -= j.entries[0].bytes
		j.entries = slices.Delete(j.entries, 0, 1)
	}
	oldest := j.entries[0].at
	j.entries[0].at = &kvdpb.ArchiveObserved{Revision: oldest.Revision, AtMs: oldest.AtMs, First: true}
}

// due returns the states of users and roles that belong in a log file with the revisions [from,
// upto]. The parameter told is the number of the last journal entry that is already in the backup.
//
// If told is 0, the backup has no entry yet. The result then starts with the state that was in
// effect before revision from. If the journal does not go back that far, the result starts with the
// oldest entry.
func (j *authJournal) due(told, from, upto int64) (entries []authEntry) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i, e := range j.entries {
		switch {
		case told == 0 && (i == 0 || e.at.Revision < from-1):
			entries = append(entries[:0], e)
		case e.number > told && e.at.Revision <= upto:
			entries = append(entries, e)
		}
	}
	return entries
}

// A migration replaces a cluster's history with that of its source. The backup pauses while the
// cluster is a standby, and then continues in a new timeline.

// claimTimeout limits one attempt to record a new backup timeline in the cluster state.
const claimTimeout = 5 * time.Second

var errMigrated = errors.New("the cluster has become the destination of a migration")

// observeStandby ends the backup's current timeline when the cluster becomes the standby of a
// migration. All members do this instead of just one, because that one might be down. Each of them
// increments the timeline number, so some numbers are skipped.
func (a *Archiver) observeStandby(ctx context.Context) {
	if !migrating(a.cfg.View()) { // for a standby with a follower, the cluster state ends the timeline
		a.timelineEnded = false
		return
	}
	if a.timelineEnded {
		return
	}
	a.migrations.Add(1)
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	var err error
	if a.settings().GetBackupTarget() != "" {
		err = a.endTimeline(ctx)
	}
	a.timelineEnded = err == nil
	if err != nil {
		a.log.Info("cannot begin a new timeline of the continuous backup for a migration; will retry", zap.Error(err))
	}
}

func (a *Archiver) endTimeline(ctx context.Context) error {
	noted, err := a.cfg.Record(ctx, &kvdpb.NoteBackup{})
	if err == nil && noted.GetLines() > 0 {
		_, err = a.cfg.Record(ctx, &kvdpb.NoteBackup{Lines: noted.Lines + 1})
	}
	return err
}

// checkHistory returns errMigrated if the cluster has become a standby since the job began. The
// data that the writer has read may then come from the source.
func (w *writer) checkHistory() error {
	b := w.a.cfg.View().Standby()
	if b != nil && b.Source != w.job.where.source || w.a.migrations.Load() != w.job.where.migrations {
		return errMigrated
	}
	return nil
}
