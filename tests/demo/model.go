package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// model records every put that the demo sends. The store's contents are checked against it.
type model struct {
	base    time.Time
	keys    []string // sorted and unique
	stanzas []stanza
	keyOf   []int32 // for each stanza, the index of its key in keys

	mu struct {
		sync.Mutex
		puts    []put
		acked   int
		unknown int
		maxRev  int64
		first   error // the error of the first failed put
	}
}

// put is the record of one put request.
type put struct {
	stanza   int32
	outcome  outcome
	revision int64         // set only if the put was answered
	started  time.Duration // time since model.base
	ended    time.Duration // 0 while the put is in flight
}

type outcome uint8

const (
	inFlight outcome = iota
	acked
	unknown // the put failed, so it applied either once or not at all
)

// tag is the prefix of the last line of every value. It is followed by the number of the put that
// wrote the value.
const tag = "X-Demo-Put: "

func newModel(stanzas []stanza) *model {
	m := &model{base: time.Now(), stanzas: stanzas}
	for _, s := range stanzas {
		m.keys = append(m.keys, s.key)
	}
	slices.Sort(m.keys)
	m.keys = slices.Compact(m.keys)
	for _, s := range stanzas {
		i, _ := slices.BinarySearch(m.keys, s.key)
		m.keyOf = append(m.keyOf, int32(i))
	}
	return m
}

// begin records the start of a put of stanza st, and returns the put's number, key and value.
func (m *model) begin(st int) (n int, key, value string) {
	m.mu.Lock()
	n = len(m.mu.puts)
	m.mu.puts = append(m.mu.puts, put{stanza: int32(st), started: time.Since(m.base)})
	m.mu.Unlock()
	return n, m.stanzas[st].key, m.value(st, n)
}

func (m *model) value(st, n int) string { return m.stanzas[st].text + tag + strconv.Itoa(n) + "\n" }

// end records the result of put n.
func (m *model) end(n int, revision int64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := &m.mu.puts[n]
	p.ended = time.Since(m.base)
	if err != nil {
		p.outcome = unknown
		m.mu.unknown++
		if m.mu.first == nil {
			m.mu.first = fmt.Errorf("put %d of %s: %w", n, m.stanzas[p.stanza].key, err)
		}
		return
	}
	p.outcome, p.revision = acked, revision
	m.mu.acked++
	m.mu.maxRev = max(m.mu.maxRev, revision)
}

// counts returns the numbers of acknowledged and failed puts, the highest acknowledged revision,
// and the first error.
func (m *model) counts() (answered, lost int, maxRev int64, first error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.acked, m.mu.unknown, m.mu.maxRev, m.mu.first
}

// identify returns the number of the put that wrote a value. It fails unless the key and the value
// are exactly those that the put sent.
func (m *model) identify(key, value string) (int, error) {
	i := strings.LastIndex(value, tag)
	if i < 0 {
		return 0, fmt.Errorf("key %q has a value that no put wrote", key)
	}
	n, err := strconv.Atoi(strings.TrimSuffix(value[i+len(tag):], "\n"))
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil || n < 0 || n >= len(m.mu.puts) {
		return 0, fmt.Errorf("key %q has a value that no put wrote", key)
	}
	st := m.mu.puts[n].stanza
	if m.stanzas[st].key != key || m.value(int(st), n) != value {
		return 0, fmt.Errorf("key %q does not have the value that put %d wrote", key, n)
	}
	return n, nil
}

// snapshot returns a copy of the recorded puts.
func (m *model) snapshot() []put {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.mu.puts)
}

// now returns the time since the model was created. All recorded times use this clock.
func (m *model) now() time.Duration { return time.Since(m.base) }
