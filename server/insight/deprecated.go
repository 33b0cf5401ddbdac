package insight

import diagnosticsnode "github.com/kvd-io/kvd/internal/feature/diagnostics/node"

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
type (
	Config  = diagnosticsnode.Config
	Insight = diagnosticsnode.Insight
)

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
var (
	New = diagnosticsnode.New
)
