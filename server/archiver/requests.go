package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/notify"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file has the requests that any member sends to the member that writes the backup.

// requestPause is the minimum time between two requests of the same kind.
const requestPause = 200 * time.Millisecond

// Report implements kvdpb.ArchiversServer.
func (a *Archiver) Report(ctx context.Context, req *kvdpb.ArchiverReportRequest) (*kvdpb.ArchiverReport, error) {
	if req.GetIncluded() {
		if a = a.included; a == nil {
			return &kvdpb.ArchiverReport{}, nil
		}
	}
	if req.GetCheckTarget() == "" {
		return a.answer(ctx, req), nil
	}
	report := &kvdpb.ArchiverReport{Understood: true}
	if err := a.checkTarget(ctx, req); err != nil {
		report.Error = err.Error()
	}
	return report, nil
}

func (a *Archiver) answer(ctx context.Context, req *kvdpb.ArchiverReportRequest) *kvdpb.ArchiverReport {
	a.mu.Lock()
	j, stored := a.mu.job, a.mu.stored
	a.mu.Unlock()
	if j != nil && req.GetLeasesChanged() {
		j.leases.announce()
	}
	if j != nil && req.GetSnapshot() {
		a.update(func(p *progress) { p.baseRequests, p.base.last = p.baseRequests+1, nil })
		notify.Wake(j.baseNews)
	}
	timeout := flushTimeout
	if req.GetFlush() {
		timeout = requestedFlushTimeout
	}
	flushed := (req.GetFlush() || req.GetFlushRevision() > stored) && a.flush(ctx, timeout)
	report := cmp.Or(a.describe(), &kvdpb.ArchiverReport{})
	report.Understood, report.Flushed = req.GetFlush() || req.GetSnapshot(), flushed
	return report
}

// askWriter sends a request to the members in the order in which they write. It returns the report
// of the first one that writes without an error, else that of any writer, or nil.
func (a *Archiver) askWriter(ctx context.Context, timeout time.Duration, req *kvdpb.ArchiverReportRequest) (writer *kvdpb.ArchiverReport) {
	for _, member := range order(a.cfg.View().Members, a.cfg.Sequencer()) {
		var report *kvdpb.ArchiverReport
		short, cancel := context.WithTimeout(ctx, timeout)
		if member == a.cfg.Member {
			report = a.answer(short, req)
		} else if a.cfg.Alive(member) {
			report, _ = a.turn.ask(short, member, req) // a member that does not respond is not the writer
		}
		if cancel(); report.GetWriting() {
			if writer = report; report.Error == "" {
				break
			}
		}
	}
	return writer
}

// AwaitStored returns once every backup has stored the changes up to a revision, and the cluster
// has noted that. It fails at once if a writer cannot store them.
func (a *Archiver) AwaitStored(ctx context.Context, revision int64) (failure error) {
	var mu sync.Mutex
	a.each(func(a *Archiver) {
		err := a.awaitStored(ctx, revision)
		mu.Lock()
		defer mu.Unlock()
		failure = cmp.Or(failure, err)
	})
	return failure
}

func (a *Archiver) awaitStored(ctx context.Context, revision int64) error {
	for a.destination().target != "" {
		writer := a.askWriter(ctx, flushTimeout+askTimeout, &kvdpb.ArchiverReportRequest{FlushRevision: revision})
		switch {
		case writer.GetRevision() >= revision:
			// The writer notes a file only with the next one. If history were discarded beyond the
			// noted revision, the cluster would assume a gap and stop waiting for the backup.
			if _, err := a.cfg.Note(ctx, writer.GetRevision(), 0); err != nil {
				return fmt.Errorf("the continuous backup cannot record its progress (%w)", err)
			}
			return nil
		case writer.GetError() != "":
			// The error is left out: it may quote a target that a tenant's users must not see.
			return errors.New("the continuous backup is failing")
		case !pause.For(ctx, requestPause):
			return fmt.Errorf("the continuous backup has not stored revision %d yet", revision)
		}
	}
	return nil
}

// LeasesChanged tells the writer that a lease was granted or has ended at this member. It never
// blocks.
func (a *Archiver) LeasesChanged() {
	for ; a != nil; a = a.included {
		notify.Wake(a.leaseNews)
	}
}

func (a *Archiver) announceLeases(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.leaseNews:
		}
		if a.destination().target != "" {
			a.askWriter(ctx, askTimeout, &kvdpb.ArchiverReportRequest{LeasesChanged: true})
		}
		pause.For(ctx, requestPause)
	}
}
