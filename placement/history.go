package placement

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// timestampInterval is how often the sequencer's member checks for revisions without a
	// timestamp.
	timestampInterval = time.Second
	// floorInterval is how often the sequencer's member raises the history floor, the oldest
	// revision that replicas keep.
	floorInterval = time.Minute
)

// historyKeeper records when revisions were created and releases old history, while this member is
// the sequencer. It proposes nothing in an idle cluster.
type historyKeeper struct {
	*local
	updates    *updater
	sequencing *sequencing
	leader     *leaderWatch
	// noted is when a revision timestamp was last proposed. forgotten is when the keeper last
	// checked whether old history can be discarded.
	noted, forgotten time.Time
	// term is the raft term in which timestampBeforeCrash last ran. That method runs once per term,
	// to add timestamps for the last revisions of a crashed sequencer.
	term uint64
}

// run records a revision timestamp every second while revisions are being assigned. In an idle
// cluster it wakes only to raise the history floor (the oldest revision that replicas keep).
func (h *historyKeeper) run() {
	timer := newRetryTimer(timestampInterval, timestampInterval)
	defer timer.stop()
	active := func(v *clusterstate.View) bool {
		return v.Level() >= version.Level3 && v.Standby() == nil && h.Serving()
	}
	for h.await(h.ctx, active) == nil {
		h.timestampBeforeCrash()
		select {
		case <-h.ctx.Done():
			return
		case <-timer.after():
		}
		changed := h.Changed()
		if _, term := h.cfg.Raft.Leader(); term != h.term {
			continue
		}
		if v := h.View(); !active(v) || h.keep(v) {
			continue
		}
		// No revision was assigned in the last second, so sleep. Assigning the next revision makes
		// the sequencer renew its lease, and the renewal wakes this loop.
		select {
		case <-h.ctx.Done():
			return
		case <-h.sequencing.renewed:
		case <-changed:
		case <-timer.in(max(floorInterval-timestampInterval-time.Since(h.forgotten), 1)):
		}
	}
}

// keep proposes a timestamp for the newest revision and a new history floor (the oldest revision
// that replicas keep), if either is due. It reports whether some revisions had no timestamp.
func (h *historyKeeper) keep(v *clusterstate.View) (unknown bool) {
	cmd := &kvdpb.KeepHistory{}
	revision, ok := h.sequencing.seq.Newest()
	now := time.Now()
	newest, _ := v.Times().Newest()
	unknown = ok && revision > newest.Revision
	if unknown && now.Sub(h.noted) >= clusterstate.MomentsApart(v.Settings)-timestampInterval/2 {
		cmd.Revision, cmd.UnixMillis, h.noted = revision, now.UnixMilli(), now
	}
	if now.Sub(h.forgotten) >= floorInterval {
		h.forgotten = now
		if next := v.NextFloor(now); next > v.HistoryFloor() {
			cmd.Floor = next
		}
	}
	if cmd.Revision == 0 && cmd.Floor == 0 {
		return unknown
	}
	if _, _, err := h.updates.proposeUpdate(h.ctx, clusterstate.Command(cmd)); err != nil && h.ctx.Err() == nil {
		h.log.Debug("placement: could not take note of the history", zap.Error(err))
	}
	return unknown
}

// noteLastRevision records a timestamp for the most recent revisions before this member gives up
// the sequencer role. Otherwise those revisions would get the time at which the next sequencer
// starts, which may be long after a shutdown.
func (n *Node) noteLastRevision(ctx context.Context) {
	v := n.View()
	revision, ok := n.sequencing.seq.Newest()
	if newest, _ := v.Times().Newest(); !ok || revision <= newest.Revision || v.Level() < version.Level3 || v.Standby() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timestampInterval)
	defer cancel()
	cmd := &kvdpb.KeepHistory{Revision: revision, UnixMillis: time.Now().UnixMilli()}
	if _, _, err := n.updates.proposeUpdate(ctx, clusterstate.Command(cmd)); err != nil {
		n.log.Debug("placement: could not note the time of the last revision", zap.Error(err))
	}
}

// Forget lets the replicas garbage collect the history below a compacted revision. Below
// compatibility level 3 it does nothing, because replicas then always discard compacted history.
func (n *Node) Forget(ctx context.Context, revision int64) error {
	if n.View().Level() < version.Level3 {
		return nil
	}
	_, err := n.Update(ctx, clusterstate.Command(&kvdpb.KeepHistory{Floor: revision}))
	return err
}

// NoteBackup records the progress of the continuous backup. stored is the revision up to which the
// backup is complete, and storing is the revision that the backup is about to store. Passing 0
// leaves a value unchanged. NoteBackup returns the highest value of storing ever recorded.
func (n *Node) NoteBackup(ctx context.Context, stored, storing int64) (most int64, err error) {
	res, err := n.Update(ctx, clusterstate.Command(&kvdpb.NoteBackup{Stored: stored, Storing: storing}))
	return res.GetBackup().GetStoring(), err
}
