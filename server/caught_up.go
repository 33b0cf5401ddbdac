package server

import "errors"

var errRestarting = errors.New("the member is restarting for a recovery")

// CaughtUp returns nil if this member has its data, so that a rolling restart can continue with the
// next member. Otherwise the error says what is missing. It does not block.
func (m *Member) CaughtUp() error {
	run := m.process.current.Load()
	if run == nil {
		return errRestarting
	}
	return run.server.Safety.CaughtUp()
}
