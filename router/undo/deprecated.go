package undo

import historynode "github.com/kvd-io/kvd/internal/feature/history/node"

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
type (
	Difference = historynode.Difference
	History    = historynode.History
	Request    = historynode.Request
	Store      = historynode.Store
)

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
var (
	Differences       = historynode.Differences
	ErrRevisions      = historynode.ErrRevisions
	ErrTooManyObjects = historynode.ErrTooManyObjects
	Look              = historynode.Look
	Write             = historynode.Write
)
