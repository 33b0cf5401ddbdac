package archiver

import (
	"cmp"
	"context"
	"time"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/seal"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// progress is what there is to tell about the writing.
type progress struct {
	writing bool
	// stored is the last revision that is, waiting since when there is something behind it.
	stored  int64
	waiting time.Time
	err     error
	// baseErr is why there is no new base.
	baseErr error
	base    archive.Base
	oldest  time.Time
	// gap is the newest one that stays.
	gap *archive.GapError
}

func (a *Archiver) started() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.progress = progress{writing: true, waiting: time.Now()}
}

func (a *Archiver) stopped() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.progress = progress{}
}

func (a *Archiver) failed(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.err = err
}

// look looks whether there is something to store.
func (a *Archiver) look() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.writing && a.mu.waiting.IsZero() && a.cfg.Newest().Revision > a.mu.stored {
		a.mu.waiting = time.Now()
	}
}

// stored takes in that all revisions up to one are stored. What came since was there at opened at
// the earliest.
func (a *Archiver) stored(revision int64, opened time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.stored, a.mu.err, a.mu.waiting = revision, nil, time.Time{}
	if a.cfg.Newest().Revision > revision {
		a.mu.waiting = opened
	}
}

func (a *Archiver) baseFailed(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.baseErr = err
}

func (a *Archiver) based(c *archive.Catalog) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.baseErr, a.mu.gap = nil, c.Gap()
	if n := len(c.Bases); n > 0 {
		a.mu.base, a.mu.oldest = c.Bases[n-1], c.Bases[0].Time
	}
}

// Describe tells what this member does for the backup; nil if there shall be none.
func (a *Archiver) Describe() *kvdpb.ArchiverReport {
	where := a.destination()
	if where.target == "" {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r := &kvdpb.ArchiverReport{Target: where.target, Writing: a.mu.writing, Revision: a.mu.stored}
	if !a.mu.waiting.IsZero() {
		r.BehindSeconds = int64(time.Since(a.mu.waiting).Seconds())
	}
	if err := cmp.Or(a.mu.err, a.mu.baseErr); err != nil {
		r.Error = err.Error()
	}
	if a.mu.base.Revision > 0 {
		r.BaseRevision, r.BaseSeconds = a.mu.base.Revision, int64(time.Since(a.mu.base.Time).Seconds())
		r.OldestMs = a.mu.oldest.UnixMilli()
	}
	if to, err := seal.ParseRecipients(where.keys); err == nil {
		r.Keys = uint32(to.Len())
	}
	gap := a.mu.gap
	if lost := a.cfg.Oldest() - 1; a.mu.writing && a.mu.stored > 0 && a.mu.stored < lost {
		gap = &archive.GapError{From: a.mu.stored + 1, To: lost} // nobody has it any more
	}
	if gap != nil {
		r.GapFrom, r.GapTo = gap.From, gap.To
	}
	return r
}

// Report implements kvdpb.ArchiversServer.
func (a *Archiver) Report(context.Context, *kvdpb.ArchiverReportRequest) (*kvdpb.ArchiverReport, error) {
	if r := a.Describe(); r != nil {
		return r, nil
	}
	return &kvdpb.ArchiverReport{}, nil
}
