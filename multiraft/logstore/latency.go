package logstore

import (
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/base/histogram"
)

// WriteLatency returns the histogram of write durations (Stats.Writes). It is cheaper than calling
// Stats.
func (s *Store) WriteLatency() histogram.Snapshot { return s.writes.Snapshot() }

// DiskDelay returns the total time in which a busy disk has delayed writes.
func (s *Store) DiskDelay() time.Duration { return s.delay.Total() }

// DiskCongested reports whether a busy disk has recently delayed writes for long.
func (s *Store) DiskCongested() bool { return s.delay.Congested(time.Now()) }

func (s *Store) noteWrite(began time.Time) {
	took := time.Since(began)
	s.writes.Observe(took)
	s.delay.Observe(began, took)
}

// Probe syncs a write that changes nothing, which adds a sample to WriteLatency.
func (s *Store) Probe() error {
	b := s.db.NewBatch()
	defer b.Close()
	if err := b.LogData(nil, nil); err != nil {
		return fmt.Errorf("logstore: %w", err)
	}
	return s.commit(b)
}
