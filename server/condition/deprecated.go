package condition

import healthnode "github.com/kvd-io/kvd/internal/feature/health/node"

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
type (
	CertificateFile = healthnode.CertificateFile
	Condition       = healthnode.Condition
	Config          = healthnode.Config
	Placement       = healthnode.Placement
	Space           = healthnode.Space
)

// Deprecated: These names are internal to kvd. Use the services in proto/kvdpb.
var (
	Certificates = healthnode.Certificates
	New          = healthnode.New
)
