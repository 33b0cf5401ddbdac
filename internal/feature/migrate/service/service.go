package service

import (
	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var policies = feature.Policies{
	"Status Tell":      {Cost: feature.Essential},
	"Keys":             {Cost: feature.Metered, Memory: feature.HoldsList},
	"Follow Copy Open": {Cost: feature.Essential, Audit: feature.AuditAll},
	"Users":            {Cost: feature.Metered, Storage: feature.StoresAuth, Audit: feature.AuditAll},
	"Write":            {Cost: feature.Paced, Storage: feature.StoresData, Availability: feature.WithoutQuorum},
}

// New returns the feature that serves the StandbyAdmin gRPC service.
func New(server kvdpb.StandbyAdminServer) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.StandbyAdmin_ServiceDesc, server, policies)}
}
