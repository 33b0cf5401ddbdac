package load

import (
	"fmt"
	"io"
	"slices"
	"time"
)

// phase holds the measurements of one named period of a test. It has the latency of the requests
// that started in the period, and the watch lag of the writes that were acknowledged in it.
//
// Watch lag is the time from a write's acknowledgment to its watch event, or zero if the event
// arrives first. If a watch stalls, the first write during the stall has a high lag.
type phase struct {
	name           string
	began          time.Time
	requests, lags series
	errors         int
	errs           []error
}

// series is a list of durations, with a description of the longest.
type series struct {
	took    []time.Duration
	longest time.Duration
	slowest string
}

func (s *series) add(what string, at time.Time, took time.Duration) {
	s.took = append(s.took, took)
	if took > s.longest {
		s.longest, s.slowest = took, what+" at "+clock(at)
	}
}

// Figures holds the request and watch statistics of one phase of a [Steady] load.
type Figures struct {
	Name     string
	Began    time.Time
	Requests int
	Errors   int
	// P50, P99, P999 and Longest are request latencies. Slowest names the longest request.
	P50, P99, P999, Longest time.Duration
	Slowest                 string
	// WatchP999 and WatchLongest are times from the acknowledgment of a write to its event.
	WatchP999, WatchLongest time.Duration
	// WatchSlowest identifies the longest delay from a write to its event. It gives the name of the
	// watch, and the time at which the write was acknowledged.
	WatchSlowest string
}

// Phase starts a new named period, for which requests are counted and timed separately. It may be
// called from any goroutine.
func (s *Steady) Phase(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.phases = append(s.mu.phases, &phase{name: name, began: time.Now()})
}

// phaseLocked returns the phase that contains a time.
func (s *Steady) phaseLocked(at time.Time) *phase {
	for _, p := range slices.Backward(s.mu.phases) {
		if !at.Before(p.began) {
			return p
		}
	}
	return s.mu.phases[0]
}

// Errors returns the number of errors so far.
func (s *Steady) Errors() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.mu.phases {
		n += p.errors
	}
	return n
}

// done records a request that has just ended.
func (s *Steady) done(what string, began time.Time, err error) {
	took := time.Since(began)
	if s.ctx.Err() != nil {
		return
	}
	s.mu.Lock()
	s.phaseLocked(began).requests.add(what, began, took)
	s.mu.Unlock()
	if err != nil {
		s.failed(what, began, err)
	}
}

func (s *Steady) failed(what string, began time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.phaseLocked(began)
	if p.errors++; p.errors <= maxErrors {
		p.errs = append(p.errs, fmt.Errorf("%s: %s at %s: %w", p.name, what, clock(began), err))
	}
}

func (p *phase) figures() Figures {
	took, lags := Sorted(p.requests.took), Sorted(p.lags.took)
	return Figures{
		Name: p.name, Began: p.began, Requests: len(took), Errors: p.errors, Slowest: p.requests.slowest,
		P50: took.Quantile(0.5), P99: took.Quantile(0.99), P999: took.Quantile(0.999), Longest: p.requests.longest,
		WatchP999: lags.Quantile(0.999), WatchLongest: p.lags.longest, WatchSlowest: p.lags.slowest,
	}
}

// Print writes the statistics as a Markdown table.
func Print(w io.Writer, all []Figures) {
	fmt.Fprintln(w, "\n| | requests | errors | p50 | p99 | p99.9 | longest | watches: p99.9 | longest |")
	fmt.Fprintln(w, "|---|---|---|---|---|---|---|---|---|")
	ms := func(d time.Duration) string {
		if d < 20*time.Millisecond {
			return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond))
		}
		return fmt.Sprintf("%d ms", d.Round(time.Millisecond).Milliseconds())
	}
	for _, f := range all {
		fmt.Fprintf(w, "| %s | %d | %d | %s | %s | %s | %s | %s | %s |\n", f.Name, f.Requests, f.Errors,
			ms(f.P50), ms(f.P99), ms(f.P999), ms(f.Longest), ms(f.WatchP999), ms(f.WatchLongest))
	}
}
