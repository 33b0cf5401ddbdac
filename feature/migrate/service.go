package migrate

import (
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var policies = feature.Policies{
	"Start Stop Verify": {Cost: feature.Essential, Waits: true, Audit: feature.AuditAll},
	"Status Tell":       {Cost: feature.Essential},
	"Keys":              {Cost: feature.Metered, Memory: feature.HoldsList},
	"Follow Copy Open":  {Cost: feature.Essential, Audit: feature.AuditAll},
	"Users":             {Cost: feature.Metered, Storage: feature.StoresAuth, Audit: feature.AuditAll},
	"Write":             {Cost: feature.Paced, Storage: feature.StoresData, Availability: feature.WithoutQuorum},
}

// NewService returns the feature that serves the StandbyAdmin gRPC service.
func NewService(server kvdpb.StandbyAdminServer) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.StandbyAdmin_ServiceDesc, server, policies)}
}

var restorePolicies = feature.Policies{
	"Begin":   {Cost: feature.Metered, Audit: feature.AuditAll},
	"Import":  {Cost: feature.Paced, Storage: feature.StoresData, Availability: feature.WithoutQuorum},
	"Inspect": {Cost: feature.Metered, Scans: true},
	"Finish":  {Cost: feature.Metered, Storage: feature.StoresAuth, Audit: feature.AuditAll},
}

// RestoreMethods returns the methods of the RestoreAdmin gRPC service.
func RestoreMethods(server kvdpb.RestoreAdminServer) []feature.Method {
	return feature.Service(&kvdpb.RestoreAdmin_ServiceDesc, server, restorePolicies)
}
