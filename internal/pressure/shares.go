package pressure

import (
	"sync"
	"time"
)

const (
	// rateLasts is how long a cluster's request rate counts without a new report.
	rateLasts = 15 * time.Second
	// turnLasts is how long one cluster may move load off the process before another one may.
	turnLasts = time.Minute
)

// Shares attributes a process's load to its clusters: the host cluster and the tenants. Each has
// its own balancer. They take turns, because they would otherwise all move their load to the same
// member at once. The zero value is ready to use.
type Shares struct {
	mu    sync.Mutex
	rates map[uint64]clusterRate
	// holder has had the turn since turnAt.
	holder uint64
	turnAt time.Time
}

type clusterRate struct {
	at   time.Time
	rate float64
}

// Report records a cluster's requests per second. It returns the other clusters' part of all
// requests, and whether this cluster must leave it to another one to relieve the process. Only
// clusters with at least half the highest rate get a turn.
func (s *Shares) Report(cluster uint64, rate float64, now time.Time) (others float64, yields bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rates == nil {
		s.rates = map[uint64]clusterRate{}
	}
	s.rates[cluster] = clusterRate{now, rate}
	total, highest := 0.0, 0.0
	for id, r := range s.rates {
		if r.rate == 0 || now.Sub(r.at) > rateLasts {
			delete(s.rates, id)
			continue
		}
		total, highest = total+r.rate, max(highest, r.rate)
	}
	if total == 0 {
		return 0, false
	}
	busy := rate >= highest/2
	if busy && s.holder != cluster && (s.rates[s.holder].rate < highest/2 || now.Sub(s.turnAt) >= turnLasts) {
		s.holder, s.turnAt = cluster, now
	}
	return 1 - rate/total, !busy || s.holder != cluster
}
