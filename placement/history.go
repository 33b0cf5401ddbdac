package placement

import (
	"cmp"
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Revision timestamps must let a user go back to a time without losing a write that was
// acknowledged before it. So a revision is dated when it is assigned, not when its timestamp is
// recorded, which a pause or an outage can delay for any length of time:
//
//  1. The sequencer notes the last revision of each second of its wall clock.
//  2. Once that second has ended, the historyKeeper records the timestamp in the cluster state. A
//     whole second therefore selects exactly the revisions that were assigned before it.
//  3. A new sequencer first records the timestamps that its predecessor could not (crashtime.go).

const (
	// timestampInterval is how often the sequencer's member records revision timestamps.
	timestampInterval = time.Second
	// timestampSpread is the longest delay from the end of a second to its recording. Each cluster
	// has its own delay, so that the tenants of a member do not all propose at the same instant.
	timestampSpread = timestampInterval / 4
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
	// inherited holds the timestamps of earlier sequencers' revisions until they are recorded.
	// epoch is the last epoch for which they were determined.
	inherited []clusterstate.PointInTime
	epoch     uint64
}

// run records a revision timestamp every second while revisions are being assigned. In an idle
// cluster it wakes only to raise the history floor (the oldest revision that replicas keep).
func (h *historyKeeper) run() {
	timer := newRetryTimer(timestampInterval, timestampInterval)
	defer timer.stop()
	active := func(v *clusterstate.View) bool { return v.OwnsHistory() && h.Serving() }
	for h.await(h.ctx, active) == nil {
		changed, v := h.Changed(), h.View()
		if !active(v) {
			continue
		}
		if !h.keep(v) {
			// Every revision has a timestamp, so sleep. The sequencer wakes this loop when it has
			// new timestamps.
			select {
			case <-h.ctx.Done():
				return
			case <-h.sequencing.stamped:
			case <-changed:
			case <-timer.in(max(floorInterval-timestampInterval-time.Since(h.forgotten), 1)):
			}
			if h.View().Ownership.Epoch != h.epoch {
				continue
			}
		}
		delay := time.Duration(v.ClusterID % uint64(timestampSpread))
		select {
		case <-h.ctx.Done():
			return
		case <-timer.in(timestampInterval - time.Duration(time.Now().Add(-delay).Nanosecond())):
		}
	}
}

// keep proposes the revision timestamps and the new history floor (the oldest revision that
// replicas keep) that are due. It reports whether some revisions had no timestamp.
func (h *historyKeeper) keep(v *clusterstate.View) (undated bool) {
	newest, _ := v.Times().Newest()
	due, assigned := h.undated(v, newest.Revision)
	now := time.Now()
	undated = len(due) > 0
	if n := len(due); n > 0 && due[n-1].UnixMillis/1000 == now.Unix() && assigned {
		due = due[:n-1] // this second may get more revisions
	}
	if interval := v.TimestampInterval(); interval > timestampInterval && len(due) > 0 && len(h.inherited) == 0 {
		due = due[len(due)-1:]
		if now.Sub(h.noted) < interval-timestampInterval/2 {
			due = nil
		}
	}
	var err error
	if len(due) > 0 {
		if h.noted, err = now, recordTimestamps(h.ctx, h.updates, due); err == nil {
			h.inherited = nil
		}
	}
	if err == nil && now.Sub(h.forgotten) >= floorInterval {
		h.forgotten = now
		if next := v.NextFloor(now); next > v.HistoryFloor() {
			_, _, err = h.updates.proposeUpdate(h.ctx, clusterstate.Command(&kvdpb.KeepHistory{Floor: next}))
		}
	}
	if err != nil && h.ctx.Err() == nil {
		h.log.Debug("placement: could not take note of the history", zap.Error(err))
	}
	return undated
}

// undated returns the timestamps of the revisions above recorded. assigned is set if more revisions
// may follow in the same second.
func (h *historyKeeper) undated(v *clusterstate.View, recorded int64) (due []clusterstate.PointInTime, assigned bool) {
	if b := v.Standby(); b != nil { // the cluster state dates a standby's revisions, except the newest
		h.epoch, h.inherited = v.Ownership.Epoch, nil
		if v.WindowEnd-1 > recorded {
			due = append(due, clusterstate.PointInTime{Revision: v.WindowEnd - 1, UnixMillis: cmp.Or(b.ArrivedMs, time.Now().UnixMilli())})
		}
		return due, b.ArrivedMs != 0
	}
	if v.Ownership.Epoch != h.epoch {
		h.epoch, h.inherited = v.Ownership.Epoch, append(h.inherited, h.dateInherited(v)...)
	}
	return h.sequencing.timestamps(recorded, h.inherited), len(h.sequencing.seq.Timestamps(recorded)) > 0
}

// timestamps returns the timestamps of the revisions above recorded, in revision order: the
// inherited ones and this process's own. Revisions that no sequencer assigned, such as those of a
// restore, get the current time.
func (s *sequencing) timestamps(recorded int64, inherited []clusterstate.PointInTime) []clusterstate.PointInTime {
	revision, serving := s.seq.Newest()
	all := slices.Concat(inherited, s.seq.Timestamps(recorded))
	all = slices.DeleteFunc(all, func(m clusterstate.PointInTime) bool { return m.Revision <= recorded })
	slices.SortStableFunc(all, func(a, b clusterstate.PointInTime) int { return cmp.Compare(a.Revision, b.Revision) })
	if n := len(all); serving && revision > recorded && (n == 0 || revision > all[n-1].Revision) {
		all = append(all, clusterstate.PointInTime{Revision: revision, UnixMillis: time.Now().UnixMilli()})
	}
	return all
}

// recordTimestamps proposes timestamps in order. It stops at the first failure, because the cluster
// state ignores a timestamp once it has that of a later revision.
func recordTimestamps(ctx context.Context, u *updater, all []clusterstate.PointInTime) error {
	for _, m := range all {
		cmd := &kvdpb.KeepHistory{Revision: m.Revision, UnixMillis: m.UnixMillis}
		if _, _, err := u.proposeUpdate(ctx, clusterstate.Command(cmd)); err != nil {
			return err
		}
	}
	return nil
}

// noteLastRevision records the timestamps of the most recent revisions before this member shuts
// down. The next sequencer could only estimate them.
func (n *Node) noteLastRevision(ctx context.Context) {
	v := n.View()
	newest, _ := v.Times().Newest()
	if v.Standby() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timestampInterval)
	defer cancel()
	if err := recordTimestamps(ctx, n.updates, n.sequencing.seq.Timestamps(newest.Revision)); err != nil {
		n.log.Debug("placement: could not note the time of the last revision", zap.Error(err))
	}
}

// Forget lets the replicas garbage collect the history below a compacted revision.
func (n *Node) Forget(ctx context.Context, revision int64) error {
	_, err := n.Update(ctx, clusterstate.Command(&kvdpb.KeepHistory{Floor: revision}))
	return err
}
