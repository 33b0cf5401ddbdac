package archiver

import (
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var policies = feature.Policies{
	"Change":   {Cost: feature.Essential, Waits: true, Audit: feature.AuditAll, Describe: describe},
	"Snapshot": {Cost: feature.Essential, Waits: true, Audit: feature.AuditAll},
	"Flush":    {Cost: feature.Essential, Waits: true},
}

func describe(req any, line *feature.AuditLine) {
	if _, ok := req.(*kvdpb.BackupChangeRequest); ok {
		line.Target = "backup-target"
	}
}

// NewService returns the feature that serves the BackupAdmin gRPC service.
func NewService(server kvdpb.BackupAdminServer) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.BackupAdmin_ServiceDesc, server, policies)}
}
