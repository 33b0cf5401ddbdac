package placement

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// When the sequencer crashes, the revisions of its last second have no timestamp yet. If the
// cluster then has no quorum for a while, giving them the time of the recovery would exclude them
// from a restore or undo to a time during the outage.
//
// Each acknowledged write is in the raft logs of a majority of its shard's replicas. Each member
// reports the latest time at which it may have stored a write. That is when it lost the leader or,
// if it has restarted, when it last wrote to its log. If a majority of every shard responds, the
// latest of these times is no earlier than any acknowledged write.

// minOutage is the shortest outage for which a running member reports the start time. An ordinary
// failover is shorter, so its end time is an accurate enough timestamp.
const minOutage = 5 * time.Second

// outage is a member's latest period without a leader.
type outage struct {
	// began is the start of the outage, or zero if unknown. term is the raft term of the leader
	// that ended the outage, or 0 while the outage lasts.
	began time.Time
	term  uint64
	// survived is set if the outage began while this process was running.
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

// lastWrite returns the latest time, in Unix milliseconds, at which the member may have stored a
// write from before the given term. It returns 0 if it knows no bound earlier than the present.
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

// timestampBeforeCrash assigns the time of the crash to the revisions that earlier sequencers left
// without a timestamp, if an outage followed. Otherwise the method keep assigns them the current
// time.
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
	// A time outside these bounds comes from a wrong clock or from copied files.
	if at == 0 || at < newest.UnixMillis-timestampInterval.Milliseconds() || at > time.Now().UnixMilli() {
		return
	}
	cmd := &kvdpb.KeepHistory{Revision: inherited, UnixMillis: at}
	if _, _, err := h.updates.proposeUpdate(h.ctx, clusterstate.Command(cmd)); err != nil && h.ctx.Err() == nil {
		h.log.Debug("placement: could not date the revisions before the crash", zap.Error(err))
	}
}

// askLastWrites returns the last write time of each member that responds.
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

// crashTime returns the latest of the members' last write times. It returns 0 if a later write is
// possible, because a member has no bound or a shard's quorum did not respond.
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
