package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file contains the requests that other members send to the member that writes the backup.

// requestPause is the minimum pause before the archiver repeats a request, for example when it
// polls the member that writes the backup or lists the leases again.
const requestPause = 200 * time.Millisecond

// Report implements kvdpb.ArchiversServer.
func (a *Archiver) Report(ctx context.Context, req *kvdpb.ArchiverReportRequest) (*kvdpb.ArchiverReport, error) {
	if req.GetIncluded() {
		if a = a.included; a == nil {
			return &kvdpb.ArchiverReport{}, nil
		}
	}
	if req.GetCheckTarget() == "" {
		return a.respond(ctx, req), nil
	}
	report := &kvdpb.ArchiverReport{Understood: true}
	if err := a.checkTarget(ctx, req); err != nil {
		report.Error = err.Error()
	}
	return report, nil
}

func (a *Archiver) respond(ctx context.Context, req *kvdpb.ArchiverReportRequest) *kvdpb.ArchiverReport {
	a.mu.Lock()
	j, stored := a.mu.job, a.mu.stored
	a.mu.Unlock()
	if j != nil && req.GetLeasesChanged() {
		j.leases.announce()
	}
	if j != nil && req.GetSnapshot() {
		a.update(func(p *progress) { p.baseRequests, p.base.last = p.baseRequests+1, nil })
		syncutil.Wake(j.baseNews)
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

// queryWriter sends req to the members one by one, in the order in which they would take over the
// backup. It returns the report of the first member that is writing without an error. Failing that,
// it returns the report of any member that is writing, or nil.
func (a *Archiver) queryWriter(ctx context.Context, timeout time.Duration, req *kvdpb.ArchiverReportRequest) (writer *kvdpb.ArchiverReport) {
	for _, member := range order(a.cfg.View().Members, a.cfg.Sequencer()) {
		var report *kvdpb.ArchiverReport
		short, cancel := context.WithTimeout(ctx, timeout)
		if member == a.cfg.Member {
			report = a.respond(short, req)
		} else if a.cfg.Alive(member) {
			report, _ = a.turn.query(short, member, req) // ignore the error: an unresponsive member is assumed not to be the backup writer
		}
		cancel()
		if report.GetWriting() {
			writer = report
			if report.Error == "" {
				break
			}
		}
	}
	return writer
}

// AwaitStored returns once every backup of this cluster has stored the changes up to revision, and
// that progress is recorded in the cluster state. It fails at once if a writer cannot store the
// changes.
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
		writer := a.queryWriter(ctx, flushTimeout+queryTimeout, &kvdpb.ArchiverReportRequest{FlushRevision: revision})
		switch {
		case writer.GetRevision() >= revision:
			// Record in the cluster state that the revision is stored. The writer itself would do
			// that only with its next file. If history beyond the recorded revision were discarded
			// before then, the cluster would assume that the backup has a gap, and would stop
			// retaining history for the backup.
			if _, err := a.note(ctx, writer.GetRevision(), 0); err != nil {
				return fmt.Errorf("the continuous backup cannot record its progress (%w)", err)
			}
			return nil
		case writer.GetError() != "":
			// Omit the writer's error text: it may quote a backup target that a tenant's users must
			// not see.
			return errors.New("the continuous backup is failing")
		case !timeutil.Sleep(ctx, requestPause):
			return fmt.Errorf("the continuous backup has not stored revision %d yet", revision)
		}
	}
	return nil
}

// LeasesChanged notifies the member that writes the backup that a lease was granted or has ended on
// this member. It never blocks.
func (a *Archiver) LeasesChanged() {
	for ; a != nil; a = a.included {
		syncutil.Wake(a.leaseNews)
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
			a.queryWriter(ctx, queryTimeout, &kvdpb.ArchiverReportRequest{LeasesChanged: true})
		}
		timeutil.Sleep(ctx, requestPause)
	}
}

// checkTarget tests whether this member can write a backup to the target in req, and returns an
// error if it cannot.
func (a *Archiver) checkTarget(ctx context.Context, req *kvdpb.ArchiverReportRequest) error {
	t, err := backuptarget.Parse(req.CheckTarget)
	if err != nil {
		return err
	}
	s, err := a.cfg.Open(ctx, t)
	if err != nil {
		return err
	}
	if req.CheckUndecided {
		v := a.cfg.View()
		id := v.BackupID()
		if id == 0 {
			id = v.ClusterID
		}
		own, err := archive.TimelinesOf(ctx, s, id)
		if err != nil {
			return err
		}
		if followsEncrypted(ctx, s, own) {
			return errPlainText
		}
	}
	const content = "kvd checks with this file that it can write here.\n"
	name := fmt.Sprintf("kvd-check-%016x", a.cfg.Member)
	if err := s.Put(ctx, name, strings.NewReader(content), int64(len(content))); err != nil {
		return err
	}
	if err := s.Remove(ctx, name); err != nil {
		a.log.Info("cannot remove a test file from the backup target", zap.Error(err))
	}
	return nil
}
