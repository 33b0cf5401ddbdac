package archiver

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// observeTimeout bounds the request for the revision with which a change is dated.
	observeTimeout = time.Second
	// maxAuthEntries and maxAuthBytes bound the auth journal.
	maxAuthEntries = 1024
	maxAuthBytes   = 16 << 20
	// maxAuthRate is how many changes per second the journal keeps apart. Each entry holds all
	// users and roles.
	maxAuthRate = 10
)

// observedNow dates a change that has just been observed.
func (a *Archiver) observedNow(ctx context.Context) *kvdpb.ArchiveObserved {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	revision, err := a.cfg.Current(ctx)
	if err != nil {
		revision = a.cfg.Newest().Revision
	}
	return &kvdpb.ArchiveObserved{Revision: revision, AtMs: time.Now().UnixMilli()}
}

// ctxMutex is a lock that may be held during a request, because a wait for it ends with a context.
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

// authJournal holds the recent states of users and roles. Every member keeps one while the cluster
// has a backup, so a member that takes over the writing knows when they changed.
type authJournal struct {
	// observing serializes observations. It is held while the cluster is asked for its revision; mu
	// is not.
	observing ctxMutex
	state     *authstate.State
	// stale is set once the cluster had no backup, and so changes were not recorded.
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

// watchState follows the cluster state until ctx ends.
func (a *Archiver) watchState(ctx context.Context) {
	for {
		var changed <-chan struct{}
		var tick <-chan time.Time
		if a.cfg.Changed != nil {
			changed = a.cfg.Changed()
		} else {
			tick = time.After(a.pace.look)
		}
		a.observeStandby(ctx)
		a.observeConfig()
		a.observeAuth(ctx)
		select {
		case <-changed:
		case <-tick:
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

// due returns the entries for a log file with the revisions from to upto, if entries up to number
// told are stored. If none are, it starts with the state that was in effect before the file, or
// else with the oldest known state.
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
