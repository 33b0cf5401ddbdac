package placement

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// When a sequencer crashes, is paused or loses its role, the revisions of its last second have no
// recorded timestamp. They must not get the time of the failover or of the end of an outage. A
// restore or undo to a time in between would leave them out.
//
// The next sequencer therefore asks its predecessor for the timestamps. If that process is gone or
// silent, the next sequencer estimates when it stopped, from the earliest of these times:
//
//   - when the last Raft message from the predecessor's member arrived
//   - when the predecessor last wrote to its Raft log, if its member has restarted
//   - when this member lost contact with the leader or, if it has restarted, last wrote to its log
//
// A running sequencer records each second within recordingDelay, so the undated revisions belong to
// the second of (stop - recordingDelay) or a later one. They all get that time. It can be up to a
// second early, which includes a write too soon instead of omitting it.

const (
	// recordingDelay is the expected time from the end of a second to its recording.
	recordingDelay = timestampSpread + timestampInterval/4
	// minOutage is the shortest period without a leader that a running member reports as an outage.
	minOutage = 5 * time.Second
)

// outage describes the most recent period in which this member had no contact with a leader of the
// placement group.
type outage struct {
	// began is the start of the outage, or zero if unknown. term is the raft term of the leader
	// that ended the outage, or 0 while the outage lasts.
	began time.Time
	term  uint64
	// survived is true if the outage began while this process was running, and false if it began
	// before the process started.
	survived bool
}

func (o *outage) observe(led bool, term uint64, now time.Time) {
	if o.term != 0 && (!led || term != o.term) {
		*o = outage{began: now, survived: true}
	}
	if led {
		o.term = term
	}
}

// lastWrite returns an upper bound, in Unix milliseconds, on the time of the member's last write
// before the given raft term. The bound is the start of the outage. lastWrite returns 0 if there is
// no such bound, because the member may have been storing writes until now.
func (o *outage) lastWrite(term uint64, now time.Time) int64 {
	if o.began.IsZero() || o.term != 0 && o.term != term || o.survived && now.Sub(o.began) < minOutage {
		return 0
	}
	return o.began.UnixMilli()
}

// LastWrite implements kvdpb.PlacementServer.
func (s *service) LastWrite(_ context.Context, req *kvdpb.LastWriteRequest) (*kvdpb.LastWriteResponse, error) {
	resp := &kvdpb.LastWriteResponse{UnixMillis: s.n.leader.lastWrite(req.GetTerm()), Incarnation: s.n.cfg.Incarnation}
	if at := s.n.cfg.LastWrite; !at.IsZero() {
		resp.PreviousRunMillis = at.UnixMilli()
	}
	newest, _ := s.n.View().Times().Newest()
	for _, m := range s.n.sequencing.seq.Timestamps(newest.Revision) {
		resp.Unrecorded = append(resp.Unrecorded, &kvdpb.KeepHistory{Revision: m.Revision, UnixMillis: m.UnixMillis})
	}
	return resp, nil
}

func (w *leaderWatch) lastWrite(term uint64) int64 {
	w.checkMu.Lock()
	defer w.checkMu.Unlock()
	return w.outage.lastWrite(term, time.Now())
}

func (w *leaderWatch) outageBegan() time.Time {
	w.checkMu.Lock()
	defer w.checkMu.Unlock()
	return w.outage.began
}

// dateInherited returns timestamps for the revisions that earlier sequencers left without one.
func (h *historyKeeper) dateInherited(v *clusterstate.View) (all []clusterstate.PointInTime) {
	seq := h.sequencing.seq
	inherited, predecessor := seq.Inherited(), seq.Predecessor()
	last, _ := v.Times().Newest()
	if inherited <= last.Revision || predecessor == seq.Me {
		return nil
	}
	stopped := time.Now()
	noLaterThan := func(t time.Time) {
		if t.UnixMilli() > 0 && t.Before(stopped) {
			stopped = t
		}
	}
	noLaterThan(h.leader.outageBegan())
	for _, m := range seq.Timestamps(last.Revision) {
		if m.Revision > inherited {
			noLaterThan(time.UnixMilli(m.UnixMillis))
		}
	}
	switch predecessor.Member {
	case 0:
	case h.cfg.Member:
		noLaterThan(h.cfg.LastWrite)
	default:
		noLaterThan(h.cfg.Raft.HeardFrom(predecessor.Member))
		resp := h.queryPredecessor(predecessor.Member)
		noLaterThan(time.UnixMilli(resp.GetUnixMillis()))
		if resp.GetIncarnation() != predecessor.Incarnation {
			noLaterThan(time.UnixMilli(resp.GetPreviousRunMillis()))
		}
		for _, m := range resp.GetUnrecorded() {
			if m.Revision > last.Revision && m.Revision <= inherited && m.UnixMillis > 0 {
				last = clusterstate.PointInTime{Revision: m.Revision, UnixMillis: m.UnixMillis}
				all = append(all, last)
			}
		}
	}
	if last.Revision < inherited {
		at := max(stopped.Add(-recordingDelay).UnixMilli(), min(last.UnixMillis, time.Now().UnixMilli()))
		all = append(all, clusterstate.PointInTime{Revision: inherited, UnixMillis: at})
	}
	return all
}

// queryPredecessor returns the report of the previous sequencer's member, or nil if it does not
// respond.
func (h *historyKeeper) queryPredecessor(member uint64) *kvdpb.LastWriteResponse {
	ctx, cancel := context.WithTimeout(h.ctx, timestampInterval)
	defer cancel()
	_, term := h.cfg.Raft.Leader()
	for h.cfg.Alive(member) {
		if conn, err := h.cfg.Conn(member); err == nil {
			if resp, err := kvdpb.NewPlacementClient(conn).LastWrite(ctx, &kvdpb.LastWriteRequest{Term: term}); err == nil {
				return resp
			}
		}
		if !timeutil.Sleep(ctx, sequencer.Later) {
			break
		}
	}
	return nil
}
