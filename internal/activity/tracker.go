package activity

import (
	"context"
	"io"
	"sync"
)

// State describes the current phase of an operation.
type State struct {
	// Phase says what is happening, such as "Uploading the snapshot".
	Phase string
	// Done and Total count bytes if Bytes is set, and otherwise items. Total is 0 if it is unknown.
	Done, Total int64
	Bytes       bool
	// Read is the number of bytes that have passed through Tracker.Reader in this phase.
	Read int64
	// Outcome tells the user what becomes of the work if the command stops now.
	Outcome string
}

// Tracker holds the State of one operation. It is safe for concurrent use, and may be nil.
type Tracker struct {
	mu    sync.Mutex
	state State
}

type key struct{}

// With returns a context that carries a new Tracker.
func With(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, &Tracker{}) }

// From returns the context's Tracker, or nil.
func From(ctx context.Context) *Tracker {
	t, _ := ctx.Value(key{}).(*Tracker)
	return t
}

func (t *Tracker) locked(use func(*State)) {
	if t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		use(&t.state)
	}
}

// State returns the latest report.
func (t *Tracker) State() (now State) {
	t.locked(func(s *State) { now = *s })
	return now
}

// Phase reports a phase that has nothing to count.
func (t *Tracker) Phase(phase string) { t.Count(phase, 0, 0) }

// Count reports a phase that counts items, such as keys.
func (t *Tracker) Count(phase string, done, total int64) {
	t.locked(func(s *State) { *s = State{Phase: phase, Done: done, Total: total, Outcome: s.Outcome} })
}

// Bytes reports a phase that counts bytes.
func (t *Tracker) Bytes(phase string, done, total int64) {
	t.locked(func(s *State) { *s = State{Phase: phase, Done: done, Total: total, Bytes: true, Outcome: s.Outcome} })
}

// Add advances the current phase.
func (t *Tracker) Add(done int64) { t.locked(func(s *State) { s.Done += done }) }

// SetOutcome sets State.Outcome. Call it before the step that makes the previous outcome untrue.
func (t *Tracker) SetOutcome(text string) { t.locked(func(s *State) { s.Outcome = text }) }

// Reader returns a reader that adds the bytes of r to State.Read.
func (t *Tracker) Reader(r io.Reader) io.Reader {
	if t == nil {
		return r
	}
	return reader{r, t}
}

type reader struct {
	io.Reader
	tracker *Tracker
}

// Read implements io.Reader.
func (r reader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.tracker.locked(func(s *State) { s.Read += int64(n) })
	return n, err
}
