package safety

import "context"

// RecheckWhenPromoted does nothing.
//
// Deprecated: Ready takes a promotion into account automatically.
func (s *Safety) RecheckWhenPromoted(context.Context) {}
