package whole

import "time"

// clock describes how a machine's clocks differ from virtual time.
type clock struct {
	// uptime is the value of the machine's CLOCK_BOOTTIME at the start of the simulation. drift is
	// the relative error of that clock's rate.
	uptime time.Duration
	drift  float64
	// wall is the offset of the machine's wall clock from the true time, not counting missed.
	wall time.Duration
	// missed is the total time for which the machine's clocks were stopped by Suspend. If they are
	// stopped now, stoppedAt is the virtual time at which they stopped.
	missed, stoppedAt time.Duration
}

func (m *Machine) bootTime() time.Duration {
	ran := m.w.Now() - m.clock.missed
	return m.clock.uptime + ran + time.Duration(float64(ran)*m.clock.drift)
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
