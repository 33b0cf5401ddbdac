package node

import (
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/base/debounce"
	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// pendingStep identifies the current step of a tenant's unfinished member move or restore. Every
// step increments the version of the tenant's record, so an unchanged pendingStep means no
// progress.
type pendingStep struct {
	number  uint32
	version uint64
}

func pendingStepOf(t *kvdpb.Tenant) pendingStep { return pendingStep{t.Number, t.Version} }

func pendingSteps(tenants []*kvdpb.Tenant) (all []pendingStep) {
	for _, t := range tenants {
		if t.State == kvdpb.Tenant_RESTORING || changing(t) {
			all = append(all, pendingStepOf(t))
		}
	}
	return all
}

// stalledProblem describes a move or restore that has made no progress for too long; nil if there
// is none.
func stalledProblem(s *kvdpb.TenantStatus, age time.Duration, copying bool) *kvdpb.Problem {
	if age < debounce.StalledAfter || copying {
		return nil
	}
	t, p := s.Tenant, &kvdpb.Problem{Kind: kvdpb.Problem_OPERATION_STALLED}
	find := func(is func(*kvdpb.SeatStatus) bool) *kvdpb.SeatStatus {
		if i := slices.IndexFunc(s.Seats, is); i >= 0 {
			return s.Seats[i]
		}
		return nil
	}
	if t.State == kvdpb.Tenant_RESTORING {
		if find(func(s *kvdpb.SeatStatus) bool { return s.Report.GetRestoring() }) != nil {
			return nil
		}
		p.What = fmt.Sprintf("tenant %s: a restore that started at least %d minutes ago was interrupted or receives no data",
			t.Name, int(age.Minutes()))
		p.Advice = "run the restore again, and remove the incomplete copy with"
		p.Command = suggest.Host.Command("tenant purge %s --number %d", t.Name, t.Number)
		return p
	}
	p.What = fmt.Sprintf("tenant %s: moving a member has not finished after %d minutes: ", t.Name, int(age.Minutes()))
	p.Command = showCommand(t)
	silent := find(func(s *kvdpb.SeatStatus) bool { return s.Report == nil && s.State != kvdpb.Seat_LEAVING })
	failed := find(func(s *kvdpb.SeatStatus) bool { return s.Report.GetFailure() != "" && s.State != kvdpb.Seat_LEAVING })
	joining := find(func(s *kvdpb.SeatStatus) bool { return s.State == kvdpb.Seat_JOINING })
	switch {
	case find(func(s *kvdpb.SeatStatus) bool { return s.Report.GetLeader() != 0 }) == nil:
		p.What, p.Advice = p.What+"the tenant has lost quorum",
			"start the tenant's hosts, or see docs/recovery.md if they are removed or lost; to list them, run"
	case silent != nil:
		p.What, p.Advice = p.What+silent.HostName+" does not respond", "start that host; for details, run"
	case failed != nil:
		p.What, p.Advice = p.What+"on "+failed.HostName+": "+failed.Report.Failure, "check the log of that host; for details, run"
	case joining != nil:
		p.What += "the new member on " + joining.HostName + " has not caught up"
		p.Advice = "check the log of that host; for details, run"
	default:
		p.What += "copying its shards has stopped"
		p.Advice = "keep all of its hosts running and check their logs; for details, run"
		if t.State == kvdpb.Tenant_SERVING {
			p.Command = suggest.Cluster(t.Name).Command("shard list")
		}
	}
	return p
}

// upload detects a restore whose client has stopped sending the snapshot, although its connection
// is still open.
type upload struct {
	// waitingSince is the time at which the current read of the snapshot began. It is nil while no
	// read is in progress.
	waitingSince atomic.Pointer[time.Time]
}

func (u *upload) watch(file io.Reader) io.Reader { return watchedReader{file, u} }

func (u *upload) stalled() bool {
	since := u.waitingSince.Load()
	return since != nil && time.Since(*since) >= debounce.StalledAfter
}

type watchedReader struct {
	io.Reader
	upload *upload
}

func (r watchedReader) Read(b []byte) (int, error) {
	r.upload.waitingSince.Store(new(time.Now()))
	defer r.upload.waitingSince.Store(nil)
	return r.Reader.Read(b)
}
