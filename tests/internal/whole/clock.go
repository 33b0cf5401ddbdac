package whole

import "time"

// clock describes how a machine's clocks differ from virtual time.
type clock struct {
	// wall is the offset of the machine's wall clock from the true time, not counting missed.
	wall time.Duration
	// missed is the total time for which the machine's clocks were stopped by Suspend. If they are
	// stopped now, stoppedAt is the virtual time at which they stopped.
	missed, stoppedAt time.Duration
}

// clockStep is the resolution at which RunClocks changes the clocks.
const clockStep = time.Millisecond

// RunClocks makes the clocks of a running member advance at the given rate until stop is closed: 0
// stops them, and 2 doubles their speed. Timers still fire after their true duration.
func (m *Machine) RunClocks(rate float64, stop <-chan struct{}) {
	gain := time.Duration((rate - 1) * float64(clockStep))
	for {
		select {
		case <-stop:
			return
		default:
		}
		if gain < 0 {
			// The member must not see its clocks go back, so it sleeps through the time that they
			// lose.
			m.Suspend()
			time.Sleep(-gain)
			m.Resume()
			time.Sleep(max(clockStep+gain, time.Microsecond))
			continue
		}
		time.Sleep(clockStep)
		m.clock.missed -= gain
		m.applyClock()
	}
}

// SetWallClock makes the wall clock jump to an offset from the true time. That also makes up for
// the time that it has missed in Suspend.
func (m *Machine) SetWallClock(offset time.Duration) {
	m.clock.wall = offset + m.clock.missed
	m.applyClock()
}

func (m *Machine) applyClock() {
	if m.Running() {
		rt.clocks(m.process.id, int64(m.clock.wall-m.clock.missed), int64(-m.clock.missed))
	}
}
