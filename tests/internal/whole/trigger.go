package whole

import (
	"strings"
	"time"

	"go.uber.org/zap/zapcore"
)

// Event is a kind of member action, such as a send or an fsync, at which a test can inject a fault;
// see [Machine.Await].
type Event string

const (
	// Send occurs when a member writes to a connection to another member, just before the bytes are
	// sent.
	Send Event = "message"
	// Request occurs when a member writes to a connection that carries requests to another member,
	// such as a step of a transaction. It is a special case of [Send].
	Request Event = "request"
	// Sync occurs when a member starts to sync a file or directory, before the data is durable.
	Sync Event = "sync"
	// Synced is the moment when a sync has made data durable, but has not yet returned to the
	// member.
	Synced Event = "completed sync"
	// Rename occurs when a member renames a file or directory. The new name is then visible, but
	// not durable yet.
	Rename Event = "rename"
)

type trigger struct {
	event Event
	left  int
	fired chan struct{}
}

// Await blocks until the given event has happened n more times on the machine, or until the
// timeout. It briefly delays the goroutine that caused the last event, so that the caller can
// inject a fault at exactly that point.
func (m *Machine) Await(event Event, n int, timeout time.Duration) (happened bool) {
	t := &trigger{event: event, left: n, fired: make(chan struct{})}
	m.trigger = t
	select {
	case <-t.fired:
		return true
	case <-time.After(timeout):
		m.trigger = nil
		return false
	}
}

func (p *process) reach(event Event) {
	t := p.machine.trigger
	if t == nil || t.event != event {
		return
	}
	if t.left--; t.left == 0 {
		p.machine.trigger = nil
		close(t.fired)
		time.Sleep(time.Microsecond)
		p.gate()
	}
}

// AwaitElection blocks until a member becomes the leader of any Raft group, and returns that
// member's machine, or nil after the timeout. When it returns, the new leader has sent its first
// log entry but has received no response yet.
func (w *World) AwaitElection(timeout time.Duration) *Machine {
	w.elected = make(chan *Machine, 1)
	select {
	case m := <-w.elected:
		settle()
		return m
	case <-time.After(timeout):
		w.elected = nil
		return nil
	}
}

// electionCore is a [zapcore.Core] that looks for elections in Dragonboat's debug log.
type electionCore struct{ w *World }

func (c electionCore) Enabled(zapcore.Level) bool        { return c.w.elected != nil }
func (c electionCore) With([]zapcore.Field) zapcore.Core { return c }
func (c electionCore) Sync() error                       { return nil }

func (c electionCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(entry.Level) {
		return checked
	}
	return checked.AddCore(entry, c)
}

func (c electionCore) Write(entry zapcore.Entry, _ []zapcore.Field) error {
	if c.w.elected != nil && strings.HasSuffix(entry.Message, " became leader") {
		c.w.elected <- c.w.current().machine
		c.w.elected = nil
	}
	return nil
}
