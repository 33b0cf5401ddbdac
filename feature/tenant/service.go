package tenant

import (
	"strings"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var policies = feature.Policies{
	"List":    {Cost: feature.Free, Availability: feature.WithoutQuorum, Waits: true},
	"Connect": {Cost: feature.Free, Availability: feature.WithoutQuorum, Audit: feature.AuditStart, Describe: describe},
	"Restore": {Cost: feature.Free, Availability: feature.WithoutQuorum, Audit: feature.AuditAll, Describe: describe},
	"Create":  {Cost: feature.Free, Waits: true, Audit: feature.AuditAll, Describe: describe},

	"RetirePorts": {Cost: feature.Free, Waits: true, Audit: feature.AuditAll},

	"Change Delete Undelete Purge": {Cost: feature.Free, Audit: feature.AuditAll, Describe: describe},
}

// NewService returns the feature that serves the TenantAdmin gRPC service.
func NewService(server kvdpb.TenantAdminServer) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.TenantAdmin_ServiceDesc, server, policies)}
}

// describe fills in the audit log line of a call, with the name of the tenant that the call acts
// on.
func describe(req any, line *feature.AuditLine) {
	if named, ok := req.(interface{ GetName() string }); ok {
		line.Tenant = named.GetName()
	}
	if r, ok := req.(*kvdpb.TenantChangeRequest); ok {
		line.Target = strings.TrimSpace(r.Name + " " + r.NewName)
	}
}
