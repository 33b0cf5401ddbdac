package sequencer

import (
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// maxTimestamps limits the timestamps that wait to be recorded in the cluster state.
const maxTimestamps = 64

// timestampLocked notes the time of the revision that was just assigned. It keeps only the last
// revision of each second of the wall clock. That is enough to tell exactly which revisions were
// assigned before any whole second.
func (s *Sequencer) timestampLocked() {
	if s.WallClock == nil {
		return
	}
	m := clusterstate.PointInTime{Revision: s.mu.next - 1, UnixMillis: s.WallClock().UnixMilli()}
	all := s.mu.timestamps
	if n := len(all); n > 0 && all[n-1].UnixMillis/1000 == m.UnixMillis/1000 {
		all = all[:n-1]
	} else if n == maxTimestamps {
		all = slices.Delete(all, 0, 1)
	} else if n == 0 {
		s.WakeTimestamps()
	}
	s.mu.timestamps = append(all, m)
}

// Timestamps returns the times at which this process assigned the revisions above recorded, one per
// second, oldest first. It forgets the others. The timestamps outlive the epoch, so that a
// successor can record them.
func (s *Sequencer) Timestamps(recorded int64) []clusterstate.PointInTime {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.timestamps = slices.DeleteFunc(s.mu.timestamps, func(m clusterstate.PointInTime) bool { return m.Revision <= recorded })
	return slices.Clone(s.mu.timestamps)
}

// Predecessor returns the process that was the serving sequencer before this one last claimed the
// role, or zero if that is unknown.
func (s *Sequencer) Predecessor() Identity {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.predecessor
}
