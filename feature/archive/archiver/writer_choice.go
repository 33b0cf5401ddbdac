package archiver

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// queryEvery is how often a member checks whether a member that precedes it in the takeover
	// order (see order) is writing the backup.
	queryEvery = 5 * time.Second
	// queryTimeout limits one request to another member's archiver.
	queryTimeout = time.Second
	// stuckSeconds is how far the backup's writer may lag, in seconds, before the next member takes
	// over.
	stuckSeconds = 60
)

// turn decides whether this member is the one that should write the backup.
type turn struct {
	cfg  *Config
	last time.Time
	is   bool
	// included is set if the backup in question is a tenant's part of the host cluster's backup, as
	// opposed to a backup that the cluster has configured for itself.
	included bool
}

func (t *turn) mine(ctx context.Context) bool {
	if now := time.Now(); t.last.IsZero() || now.Sub(t.last) >= queryEvery {
		t.is, t.last = t.look(ctx), now
	}
	return t.is
}

func (t *turn) look(ctx context.Context) bool {
	for _, member := range order(t.cfg.View().Members, t.cfg.Sequencer()) {
		if member == t.cfg.Member {
			return true
		}
		if t.cfg.Alive(member) && t.writes(ctx, member) {
			return false
		}
	}
	return false
}

// order returns the member IDs in the order in which members take over writing the backup. The
// member that runs the sequencer is last, because it is the busiest. Learners are omitted, because
// they may lag.
func order(members []*kvdpb.Member, sequencer uint64) []uint64 {
	var ids []uint64
	for _, m := range members {
		if !m.Learner && m.Name != "" {
			ids = append(ids, m.Id)
		}
	}
	slices.SortFunc(ids, func(a, b uint64) int {
		switch {
		case a == b:
			return 0
		case a == sequencer:
			return 1
		case b == sequencer:
			return -1
		}
		return cmp.Compare(a, b)
	})
	return ids
}

// writes reports whether a member is writing the backup and making progress.
func (t *turn) writes(ctx context.Context, member uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	report, err := t.query(ctx, member, &kvdpb.ArchiverReportRequest{})
	// Releases below level 11 include tenants only if backup-tenants is set to on.
	if t.included && report.GetTarget() == "" && t.cfg.View().Level() < version.Level11 {
		return false
	}
	// A member that is catching up after an outage lags far behind, but counts as making progress
	// if it has stored a file recently.
	return err == nil && (report.BehindSeconds < stuckSeconds || time.Since(time.UnixMilli(report.StoredMs)).Abs() < stuckSeconds*time.Second)
}

// query sends a request to another member's archiver of the same backup.
func (t *turn) query(ctx context.Context, member uint64, req *kvdpb.ArchiverReportRequest) (*kvdpb.ArchiverReport, error) {
	conn, err := t.cfg.Conn(member)
	if err != nil {
		return nil, err
	}
	req.Included = t.included
	return kvdpb.NewArchiversClient(conn).Report(ctx, req)
}
