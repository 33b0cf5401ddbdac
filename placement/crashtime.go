package placement

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// The sequencer records revision timestamps about once per second. When it crashes, the revisions
// of its last second have no timestamp yet. If the cluster then has no quorum for a while, those
// revisions must not get the time of the recovery. A restore or undo to a time during the outage
// would leave them out.
//
// The next sequencer therefore estimates the time of the crash. Each member reports the latest time
// at which it may have stored a write. That is when the member lost contact with the leader or, if
// it has restarted, when it last wrote to its raft log. Each acknowledged write is in the raft logs
// of a majority of its shard's replicas. So if a majority of every shard responds, the latest
// reported time is no earlier than any acknowledged write.

// minOutage is the shortest period without a leader that a running member counts as an outage.
// After an outage, the new sequencer needs a timestamp for the last revisions before it, so the
// member reports when the outage began. A shorter period is an ordinary failover. The time after
// such a failover is accurate enough as the timestamp.
const minOutage = 5 * time.Second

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
	return &kvdpb.LastWriteResponse{UnixMillis: s.n.leader.lastWrite(req.GetTerm())}, nil
}

func (w *leaderWatch) lastWrite(term uint64) int64 {
	w.checkMu.Lock()
	defer w.checkMu.Unlock()
	return w.outage.lastWrite(term, time.Now())
}

// timestampBeforeCrash records a timestamp for the last revisions of a crashed sequencer, which
// have none yet. It uses the estimated time of the crash. It does so only if an outage followed the
// crash. Otherwise [historyKeeper.keep] later gives those revisions the current time.
func (h *historyKeeper) timestampBeforeCrash() {
	v, inherited := h.View(), h.sequencing.seq.Inherited()
	_, term := h.cfg.Raft.Leader()
	if term == h.term {
		return
	}
	h.term = term
	newest, _ := v.Times().Newest()
	if v.Level() < version.Level5 || inherited <= newest.Revision {
		return
	}
	at := crashTime(v.Map.Live(), h.askLastWrites(v, term))
	// Ignore an unknown or implausible crash time. A time before the newest timestamp or in the
	// future comes from a wrong clock or from copied files.
	if at == 0 || at < newest.UnixMillis-timestampInterval.Milliseconds() || at > time.Now().UnixMilli() {
		return
	}
	cmd := &kvdpb.KeepHistory{Revision: inherited, UnixMillis: at}
	if _, _, err := h.updates.proposeUpdate(h.ctx, clusterstate.Command(cmd)); err != nil && h.ctx.Err() == nil {
		h.log.Debug("placement: could not date the revisions before the crash", zap.Error(err))
	}
}

// askLastWrites asks each member for the latest time at which it may have stored a write before the
// given raft term. It returns the times of the members that respond, by member ID.
func (h *historyKeeper) askLastWrites(v *clusterstate.View, term uint64) map[uint64]int64 {
	answers := map[uint64]int64{h.cfg.Member: h.leader.lastWrite(term)}
	if answers[h.cfg.Member] == 0 {
		return answers
	}
	ctx, cancel := context.WithTimeout(h.ctx, timestampInterval)
	defer cancel()
	for _, m := range v.Members {
		if m.Id == h.cfg.Member || h.cfg.Alive != nil && !h.cfg.Alive(m.Id) {
			continue
		}
		conn, err := h.cfg.Conn(m.Id)
		if err != nil {
			continue
		}
		if resp, err := kvdpb.NewPlacementClient(conn).LastWrite(ctx, &kvdpb.LastWriteRequest{Term: term}); err == nil {
			answers[m.Id] = resp.UnixMillis
		}
	}
	return answers
}

// crashTime estimates when the cluster crashed, as the latest of the times at which the members
// last stored a write. It returns 0 if it cannot rule out a later write. That is the case if a
// member does not know its time, or if no majority of some shard's voters has reported a time.
func crashTime(shards []*kvdpb.Descriptor, lastWrites map[uint64]int64) (latest int64) {
	for _, at := range lastWrites {
		if at == 0 {
			return 0
		}
		latest = max(latest, at)
	}
	for _, d := range shards {
		voters, responding := 0, 0
		for _, r := range d.Replicas {
			if r.NonVoting {
				continue
			}
			if voters++; lastWrites[r.Member] != 0 {
				responding++
			}
		}
		if 2*responding <= voters {
			return 0
		}
	}
	return latest
}
