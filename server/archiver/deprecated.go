package archiver

import backupnode "github.com/kvd-io/kvd/internal/feature/backup/node"

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
type (
	Archiver = backupnode.Archiver
	Config   = backupnode.Config
	Included = backupnode.Included
	Snapshot = backupnode.Snapshot
)

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
var (
	ErrCompacted = backupnode.ErrCompacted
	FromHub      = backupnode.FromHub
	New          = backupnode.New
)
