package serving

import (
	"context"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

const (
	// roomEvery is how often a member looks whether history takes too much of its room.
	roomEvery = 10 * time.Second
	// tellEvery is how often the log says that it does, as long as that lasts.
	tellEvery = time.Hour
	// historyShare is the part of the room that history may take, and that has to be left for all
	// else: one of so many.
	historyShare = 4
	// changeBytes is about what a change takes beside its key and value.
	changeBytes = 80
	// measured is how many revisions must have been seen to know how large they are.
	measured = 100
)

// historyMeter holds what is needed to estimate the size of history.
type historyMeter struct {
	// start is nil until yieldHistory has run.
	start atomic.Pointer[historyStart]
	// logged is when the log last said that history is being discarded, in Unix seconds.
	logged atomic.Int64
}

// historyStart is the revision and the value of changedBytes from which changes are measured.
type historyStart struct{ revision, bytes int64 }

// yieldHistory discards history before it takes space that live data needs. The quota counts all
// rows, so history has to go before the alarm would be raised. Every member checks its own space,
// and the fullest member decides for all.
func (c *Server) yieldHistory(ctx context.Context) {
	tick := time.NewTicker(roomEvery)
	defer tick.Stop()
	if c.hasEngineAlone() {
		c.storage.history.start.Store(&historyStart{revision: c.storage.sum().Revision, bytes: c.changedBytes()})
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			c.trimHistory(ctx)
		}
	}
}

// hasEngineAlone reports whether the engine's counters, which cover all clusters of the member,
// describe only this cluster.
func (c *Server) hasEngineAlone() bool {
	return c.Tenant == nil && c.Placement.View().LastTenant() == 0
}

// trimHistory raises the floor of history if history takes too much space.
func (c *Server) trimHistory(ctx context.Context) {
	v := c.Placement.View()
	floor, compacted := v.HistoryFloor(), v.CompactRevision
	if floor >= compacted {
		return
	}
	meter, now := &c.storage.history, c.storage.sum()
	r := historyRoom{used: now.LiveBytes, all: c.Space.Quota()}
	if start := meter.start.Load(); start != nil && now.Revision-start.revision >= measured && c.hasEngineAlone() {
		r.history = (c.changedBytes() - start.bytes) / (now.Revision - start.revision) * (compacted - floor)
	}
	next := r.floor(floor, compacted)
	if next <= floor {
		return
	}
	if time.Since(time.Unix(meter.logged.Load(), 0)) >= tellEvery {
		meter.logged.Store(time.Now().Unix())
		c.Log.Info("discarding history early because it uses too much space",
			zap.Int64("from-revision", next), zap.Int64("history-bytes", r.history),
			zap.Int64("store-bytes", r.used), zap.Int64("room-bytes", r.all))
	}
	if err := c.Placement.Forget(ctx, next); err != nil && ctx.Err() == nil {
		c.Log.Warn("could not discard history", zap.Error(err))
	}
}

// changedBytes is about what all changes since the start took.
func (c *Server) changedBytes() int64 {
	s := c.Host.Engine.Stats()
	return int64(s.PutBytes + changeBytes*(s.Puts+s.Deletes))
}

// historyRoom is what a member knows of its room, in bytes.
type historyRoom struct {
	// used is what the store takes of all, history about what of that is history; 0 if nobody
	// knows.
	used, all, history int64
}

// floor is where history has to begin, which is somewhere from floor to compacted.
func (r historyRoom) floor(floor, compacted int64) int64 {
	over := max(r.history-r.all/historyShare, r.used-(r.all-r.all/historyShare))
	switch {
	case over <= 0, r.all <= 0: // nobody has looked at the disk yet
		return floor
	case over >= r.history:
		return compacted
	}
	return min(compacted, floor+1+int64(float64(compacted-floor)*float64(over)/float64(r.history)))
}
