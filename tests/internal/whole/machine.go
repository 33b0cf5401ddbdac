package whole

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/server"
	"github.com/kvd-io/kvd/tests/internal/whole/disk"
	"github.com/kvd-io/kvd/version"
)

// stopTimeout is how long kvd tries to stop gracefully before it exits anyway.
const stopTimeout = 20 * time.Second

// Machine is a simulated host with its own disk and clocks. It runs one member.
type Machine struct {
	Number int
	Name   string
	// Flags are passed to the member at each start, after its name, data directory and URLs.
	Flags []string
	// RaiseTo limits the compatibility level to which the member raises its cluster, from the next
	// start on.
	RaiseTo version.Level
	Disk    *disk.Disk
	// SyncDelay is added to the mean duration of a sync.
	SyncDelay time.Duration
	// MinSyncTime is added to the duration of every sync.
	MinSyncTime time.Duration

	w *World
	// process is nil while no member runs.
	process *process
	// off is set from a power loss until the next start. The machine drops all packets during that
	// time.
	off bool
	// died is set from Die until the next start.
	died bool
	// diskHangs is set from HangDisk until ReleaseDisk, which raises diskReleased.
	diskHangs    bool
	diskReleased signal
	clock        clock
	trigger      *trigger
}

// process is one simulated operating system process: a member from its start to its exit, or a
// tool.
type process struct {
	id      int
	machine *Machine
	// member is nil until the member is ready.
	member         *server.Member
	dead, stopping bool
	files          descriptors
	// hungSyncs is the number of syncs that wait for a hung disk.
	hungSyncs int
}

// gate blocks the calling goroutine forever if its simulated process has been killed, so that the
// goroutine can have no further effect.
func (p *process) gate() {
	if p.dead {
		select {}
	}
}

// AddMachine adds a machine with an empty disk.
func (w *World) AddMachine() *Machine {
	n := len(w.Machines) + 1
	m := &Machine{Number: n, Name: fmt.Sprint("m", n), RaiseTo: version.Settled, Disk: disk.New(), w: w}
	w.Machines = append(w.Machines, m)
	return m
}

// URL returns the URL of a port of the machine.
func (m *Machine) URL(port int) string { return fmt.Sprintf("http://127.0.0.%d:%d", m.Number, port) }

// ClientURL returns the member's client URL.
func (m *Machine) ClientURL() string { return m.URL(2379) }

// PeerURL returns the member's peer URL.
func (m *Machine) PeerURL() string { return m.URL(2380) }

// Running reports whether a member runs on the machine. It may be starting or paused.
func (m *Machine) Running() bool { return m.process != nil }

// Ready reports whether the running member has finished its start.
func (m *Machine) Ready() bool { return m.process != nil && m.process.member != nil }

// Start starts the member unless it is running. It does not wait until the member is ready.
func (m *Machine) Start() {
	if m.Running() {
		return
	}
	w := m.w
	if m.died {
		w.Network.forgetAll(m)
	} else if m.off {
		w.Network.closeAll(m)
	}
	m.off, m.died = false, false
	p := &process{id: len(w.processes), machine: m}
	w.processes, m.process = append(w.processes, p), p
	m.applyClock()
	parsed, err := config.Parse(slices.Concat([]string{
		"--name=" + m.Name, "--data-dir=" + p.root() + "/data",
		"--listen-peer-urls=" + m.PeerURL(), "--initial-advertise-peer-urls=" + m.PeerURL(),
		"--listen-client-urls=" + m.ClientURL(), "--advertise-client-urls=" + m.ClientURL(),
	}, m.Flags), nil)
	if err != nil {
		w.Fail("the flags of %s: %v", m.Name, err)
	}
	cfg := parsed.Config
	cfg.Logger, cfg.Listen, cfg.RaiseTo = w.logger(), w.Network.listen, m.RaiseTo
	go func() {
		rt.enter(p.id)
		p.exit(p.run(cfg))
	}()
}

// Exec runs a tool as a separate simulated process on the machine, and waits for it. The argument
// root is the path at which the tool sees the machine's disk. The member's data directory is
// root/data.
func (m *Machine) Exec(tool func(root string) error) error {
	p := &process{id: len(m.w.processes), machine: m}
	m.w.processes = append(m.w.processes, p)
	done := make(chan error)
	go func() {
		rt.enter(p.id)
		done <- tool(p.root())
	}()
	return <-done
}

func (p *process) run(cfg *config.Config) error {
	if err := server.Prepare(cfg); err != nil {
		return err
	}
	member, err := server.Start(context.Background(), cfg)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	p.member = member
	return <-member.Stopped()
}

// exit ends the simulated process. It must be called from one of that process's goroutines, and
// does not return.
func (p *process) exit(err error) {
	p.gate()
	rt.enter(0)
	m := p.machine
	m.w.Note("%s exits: %v", m.Name, err)
	if p.kill(false) {
		m.w.OnExit(m, err)
	}
	select {}
}

func (w *World) logger() *zap.Logger {
	encoding := zap.NewProductionEncoderConfig()
	encoding.ConsoleSeparator, encoding.EncodeDuration = " ", zapcore.StringDurationEncoder
	// Dragonboat has one global logger for all members, so derive the machine name in each log line
	// from the calling goroutine.
	encoding.EncodeTime = func(_ time.Time, to zapcore.PrimitiveArrayEncoder) { to.AppendString(w.prefix()) }
	core := zapcore.NewCore(zapcore.NewConsoleEncoder(encoding), zapcore.AddSync(output{}), w.options.LogLevel)
	return zap.New(zapcore.NewTee(core, electionCore{w}, warningCore{w}), zap.WithFatalHook(fatalHook{w}))
}

// fatalHook makes a fatal log entry end only the simulated member that logged it, instead of the
// whole test process.
type fatalHook struct{ w *World }

func (h fatalHook) OnWrite(entry *zapcore.CheckedEntry, fields []zapcore.Field) {
	err := errors.New(entry.Message)
	for _, f := range fields {
		if cause, ok := f.Interface.(error); ok {
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	h.w.current().exit(err)
}

// settle lets all runnable goroutines run until they block. Call it before killing or pausing a
// member. Otherwise one of the member's goroutines could be frozen while it holds a global lock,
// which all simulated members share.
func settle() { time.Sleep(time.Nanosecond) }

// kill ends the simulated process, and reports whether the process was still alive. Pass true to
// simulate a power loss, in which the peers do not see their connections being reset.
func (p *process) kill(power bool) bool {
	settle()
	if p.dead {
		return false
	}
	m := p.machine
	p.dead, m.process, m.clock.stoppedAt = true, nil, 0
	rt.stop(p.id, true)
	if !power {
		m.w.Network.closeAll(m)
	}
	return true
}

// Kill simulates SIGKILL: the member's connections are reset, and its unsynced writes survive in
// the page cache.
func (m *Machine) Kill() {
	if m.Running() {
		m.process.kill(false)
	}
}

// PowerOff simulates a power loss: it kills the member and discards some unsynced writes. Peers
// receive no connection resets until the next Start.
func (m *Machine) PowerOff() {
	if m.Running() {
		m.process.kill(true)
	}
	m.off = true
	m.Disk.LosePower(m.w.rng)
}

// Die is like PowerOff, but the next Start resets no connections either. A peer finds out that a
// connection is gone only when it sends data or a TCP keep-alive.
func (m *Machine) Die() {
	m.PowerOff()
	m.died = true
}

// HangDisk blocks every sync until ReleaseDisk is called, as a network volume does when its storage
// is unreachable. Reads and unsynced writes still work.
func (m *Machine) HangDisk() { m.diskHangs = true }

// ReleaseDisk ends HangDisk. The blocked syncs complete, unless their process was killed.
func (m *Machine) ReleaseDisk() {
	m.diskHangs = false
	m.diskReleased.raise()
}

// WaitsForDisk reports whether a sync of the running member is blocked by HangDisk.
func (m *Machine) WaitsForDisk() bool { return m.Running() && m.process.hungSyncs > 0 }

// Stop simulates SIGTERM: it shuts the member down gracefully, and returns when the member has
// exited.
func (m *Machine) Stop() {
	p := m.process
	if !m.Ready() || p.stopping {
		m.Kill()
		return
	}
	m.Resume()
	p.stopping = true
	closed := make(chan struct{})
	go func() {
		rt.enter(p.id)
		p.member.Close()
		close(closed)
	}()
	select {
	case <-closed:
	case <-time.After(stopTimeout):
		m.w.Note("%s did not stop within %v", m.Name, stopTimeout)
	}
	p.kill(false)
}

// Pause simulates SIGSTOP: it freezes the member until Resume is called.
func (m *Machine) Pause() {
	settle()
	if m.Running() {
		rt.stop(m.process.id, false)
	}
}

// Suspend pauses the member and stops all clocks of the machine, as a hypervisor can.
func (m *Machine) Suspend() {
	m.Pause()
	if m.Running() && m.clock.stoppedAt == 0 {
		m.clock.stoppedAt = m.w.Now()
	}
}

// Resume ends Pause and Suspend.
func (m *Machine) Resume() {
	if !m.Running() {
		return
	}
	if m.clock.stoppedAt != 0 {
		m.clock.missed, m.clock.stoppedAt = m.clock.missed+m.w.Now()-m.clock.stoppedAt, 0
		m.applyClock()
	}
	rt.resume(m.process.id)
}

// SlowDown simulates an overloaded CPU. Each time one of the member's goroutines wakes up, it uses
// the given amount of virtual CPU time. Pass 0 to restore normal speed.
func (m *Machine) SlowDown(cost time.Duration) {
	if m.Running() {
		rt.slow(m.process.id, int64(cost))
	}
}
