package server

// CaughtUp returns nil if this member has its data, so that a rolling restart can continue with the
// next member. Otherwise the error says what is missing. It does not block.
func (m *Member) CaughtUp() error { return m.server.Safety.CaughtUp() }
