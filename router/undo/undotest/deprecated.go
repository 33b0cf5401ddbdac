package undotest

import "github.com/kvd-io/kvd/internal/feature/history/undotest"

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
type (
	State = undotest.State
	Store = undotest.Store
)

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
var (
	New = undotest.New
)
