package restore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// pollEvery is how often the members' disks are checked, and printEvery how often the progress
	// is printed.
	pollEvery     = 2 * time.Second
	printEvery    = 10 * time.Second
	statusTimeout = 30 * time.Second
)

// The phases of a restore, as they are printed.
const (
	checking  = "Checking the backup"
	selecting = "Finding the current version of each key"
	splitting = "Splitting shards"
	spreading = "Spreading the shards over the members"
	importing = "Importing"
	verifying = "Verifying"
)

type progress struct {
	// done counts bytes while checking and importing, and otherwise shards.
	done atomic.Int64
	// full names a member that is short of disk space, and failure is the last error that was
	// retried.
	full, failure atomic.Pointer[string]

	mu struct {
		sync.Mutex
		phase string
		total int64
	}
}

func (p *progress) enter(phase string, total int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.phase, p.mu.total = phase, total
	p.done.Store(0)
}

func (p *progress) now() (phase string, done, total int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.phase, p.done.Load(), p.mu.total
}

func size(bytes int64) string { return humanize.Bytes(uint64(max(bytes, 0))) }

func (j *job) status(ctx context.Context) (*kvdpb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return j.shards.Status(ctx, &kvdpb.StatusRequest{})
}

// monitor watches the members' disks and reports the progress, until ctx ends.
func (j *job) monitor(ctx context.Context) {
	printed, before := time.Now(), int64(0)
	for range timeutil.EveryAfter(ctx, pollEvery) {
		phase, done, total := j.progress.now()
		report := &kvdpb.StandbyProgress{Phase: "copying"}
		switch phase {
		case importing:
			report.Done, report.Total = done, total
			j.checkDisks(ctx)
		case verifying:
			report.Done, report.Total = 1, 1
		}
		if session := j.session.Load(); session != 0 {
			short, cancel := context.WithTimeout(ctx, pollEvery)
			_, _ = j.standby.Tell(short, &kvdpb.StandbyTellRequest{Session: session, Progress: report}) // only for display
			cancel()
		}
		if j.Tracker != nil {
			if failure := j.progress.failure.Swap(nil); failure != nil {
				j.Say("Retrying after: %s", *failure)
			}
			continue
		}
		if phase != importing {
			done = 0
		}
		if elapsed := time.Since(printed); elapsed >= printEvery && ctx.Err() == nil {
			j.Say("%s", j.progress.describe(float64(done-before)/elapsed.Seconds()))
			printed, before = time.Now(), done
		}
	}
}

// track reports the progress to Config.Tracker until ctx ends. Unlike monitor, it never waits for
// the cluster.
func (j *job) track(ctx context.Context) {
	for range timeutil.EveryAfter(ctx, pollEvery/8) {
		switch phase, done, total := j.progress.now(); phase {
		case "":
		case checking, importing:
			if member := j.progress.full.Load(); member != nil {
				phase = "Waiting for disk space on " + *member
			}
			j.Tracker.Bytes(phase, done, total)
		default:
			j.Tracker.Count(phase, done, total)
		}
	}
}

// describe returns a line of progress. rate is the import's recent speed in bytes per second.
func (p *progress) describe(rate float64) string {
	line, done, total := p.now()
	switch line {
	case "":
		line = "Preparing"
	case checking:
		line += ": " + size(done)
	case splitting, verifying:
		line += fmt.Sprintf(": %d of %d", done, total)
	case importing:
		line += fmt.Sprintf(": %s of %s (%d%%), %s/s", size(done), size(total), 100*done/max(total, 1), size(int64(rate)))
		if member := p.full.Load(); member != nil {
			line += "; waiting for disk space on " + *member + ". If this lasts, add a member or disk space"
		}
	}
	if failure := p.failure.Swap(nil); failure != nil {
		line += "; retrying after: " + *failure
	}
	return line
}

// checkDisks pauses or resumes the import. If the status is unavailable, the last decision stands.
func (j *job) checkDisks(ctx context.Context) {
	if now, err := j.status(ctx); err == nil {
		_, done, total := j.progress.now()
		member := fullMember(now, total-done)
		if before := j.progress.full.Swap(member); before == nil && member != nil {
			j.Say("The import is paused, because %s is short of disk space. It resumes automatically. If this lasts, add a member or disk space.", *member)
		}
	}
}

// fullMember returns the name of a member whose disk is close to its reserve, or nil. The margin
// takes the writes until the next check, and leaves the member able to hand over replicas.
func fullMember(now *kvdpb.StatusResponse, remaining int64) *string {
	for _, m := range now.Members {
		for _, disk := range m.Report.GetDisks() {
			if m.Replicas > 0 && disk.Free-disk.Reserve < min(disk.Reserve, disk.Total/20, remaining) {
				return &m.Name
			}
		}
	}
	return nil
}

func (p *progress) awaitSpace(ctx context.Context) error {
	for p.full.Load() != nil && timeutil.Sleep(ctx, pollEvery/4) {
	}
	return ctx.Err()
}
