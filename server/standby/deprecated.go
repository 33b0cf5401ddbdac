package standby

import migratenode "github.com/kvd-io/kvd/internal/feature/migrate/node"

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
type (
	Config    = migratenode.Config
	Placement = migratenode.Placement
	Router    = migratenode.Router
	Service   = migratenode.Service
)

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
var (
	New = migratenode.New
)
