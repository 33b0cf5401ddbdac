package logstore

import (
	"fmt"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Stats holds the store's statistics since it was opened.
type Stats struct {
	// Fsyncs has the durations of the write-ahead log's syncs. Writes has the durations of complete
	// writes, including the wait for the sync.
	Fsyncs, Writes timeutil.HistogramSnapshot
	// WrittenBytes is the number of bytes written to the write-ahead log and to the files of large
	// commands.
	WrittenBytes uint64
}

// Stands returns how long the store has been stalled: writes are in progress, and none has finished
// in that time.
func (s *Store) Stands() time.Duration { return s.commits.Stalled() }

// The histogram buckets match etcd's metrics for its write-ahead log.
const (
	lowestWrite  = time.Millisecond
	writeBuckets = 14
)

// Stats returns the current statistics.
func (s *Store) Stats() Stats {
	m := s.db.Metrics()
	stats := Stats{Writes: s.writes.Snapshot(), WrittenBytes: m.WAL.BytesWritten + s.spool.written.Load()}
	if m.LogWriter.FsyncLatency != nil {
		var latency dto.Metric
		if err := m.LogWriter.FsyncLatency.Write(&latency); err == nil {
			stats.Fsyncs = convertHistogram(latency.GetHistogram())
		}
	}
	return stats
}

// convertHistogram converts Pebble's fine-grained histogram, which is in nanoseconds, to this
// package's buckets. A Pebble bucket that straddles a bound is counted above that bound.
func convertHistogram(h *dto.Histogram) timeutil.HistogramSnapshot {
	out := timeutil.HistogramSnapshot{Count: h.GetSampleCount(), Sum: time.Duration(h.GetSampleSum())}
	fine := h.GetBucket()
	var below uint64
	for i := range writeBuckets {
		bound := lowestWrite << i
		for len(fine) > 0 && fine[0].GetUpperBound() <= float64(bound) {
			below = fine[0].GetCumulativeCount()
			fine = fine[1:]
		}
		out.Bounds = append(out.Bounds, bound)
		out.Cumulative = append(out.Cumulative, below)
	}
	return out
}

// WriteLatency returns the histogram of write durations (Stats.Writes). It is cheaper than calling
// Stats.
func (s *Store) WriteLatency() timeutil.HistogramSnapshot { return s.writes.Snapshot() }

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
