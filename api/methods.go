package api

import (
	"cmp"
	"context"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/reqctx"
)

var (
	// rootUnconfirmed requires the root role, but does not first confirm with the sequencer that
	// this member's users and roles are current. It is for methods that contact the sequencer
	// anyway.
	rootUnconfirmed = &feature.Permission{Check: func(c *auth.Caller, _ any) error { return c.Root() }}
	// rootOnly requires the root role. It is the default for a method whose policy names no
	// permission.
	rootOnly = &feature.Permission{Check: rootUnconfirmed.Check, Confirm: true}

	alarmPermission = &feature.Permission{Confirm: true, Check: func(c *auth.Caller, req any) error {
		if listsAlarms(req) {
			return c.User()
		}
		return c.Root()
	}}
	grantPermission = &feature.Permission{Check: func(c *auth.Caller, _ any) error {
		if err := c.Change(); err != nil {
			return err
		}
		return c.User()
	}}
)

func listsAlarms(req any) bool {
	r, ok := req.(*pb.AlarmRequest)
	return ok && r.Action == pb.AlarmRequest_GET
}

// selfChecking lists the services that the authorizer skips, because their handlers check
// permissions themselves or because they are public. The Lock and Election services call other
// services on behalf of the client, and those inner calls are checked instead.
var selfChecking = map[string]bool{
	"etcdserverpb.Auth": true, "etcdserverpb.KV": true, "etcdserverpb.Watch": true,
	"v3lockpb.Lock": true, "v3electionpb.Election": true, "grpc.health.v1.Health": true,
}

// etcdPolicies holds the policy (permission, rate limiting, auditing and so on) of every method of
// etcd's API. The methods that kvd adds declare their policies in their feature.Feature.
var etcdPolicies = byFullName(map[string]feature.Policies{
	"etcdserverpb.KV": {
		"Range":               {Cost: feature.ByHandler, Memory: feature.HoldsKeys},
		"RangeStream":         {Cost: feature.ByHandler, Memory: feature.HoldsChunks, Availability: feature.WithoutQuorum},
		"Put Txn DeleteRange": {Cost: feature.ByHandler, Memory: feature.HoldsKeys, Storage: feature.StoresData},
		"Compact":             {Cost: feature.Free},
	},
	"etcdserverpb.Watch": {"Watch": {Cost: feature.Paced, Memory: feature.HoldsEvents, Availability: feature.WithoutQuorum}},
	// For all lease methods except LeaseGrant, the authorizer checks the caller's permission for
	// the keys that are attached to the lease.
	"etcdserverpb.Lease": {
		"LeaseGrant":                  {Permission: grantPermission, Cost: feature.ByHandler, Storage: feature.StoresData},
		"LeaseTimeToLive LeaseLeases": {Cost: feature.Metered, Memory: feature.HoldsList},
		"LeaseRevoke":                 {Cost: feature.Essential},
		"LeaseKeepAlive":              {Cost: feature.Free},
	},
	"etcdserverpb.Cluster": {
		"MemberList": {Permission: feature.AnyUser, Cost: feature.Essential},
		"MemberAdd MemberRemove MemberUpdate MemberPromote": {Cost: feature.Essential, Audit: feature.AuditAll},
	},
	"etcdserverpb.Maintenance": {
		"Status":               {Permission: feature.AnyUser, Cost: feature.Essential, Availability: feature.OnLearners},
		"Hash HashKV":          {Permission: rootUnconfirmed, Cost: feature.Metered, Memory: feature.HoldsList, Scans: true},
		"Alarm":                {Permission: alarmPermission, Cost: feature.Essential, Audit: feature.AuditAll},
		"Defragment":           {Cost: feature.Essential, Scans: true, Audit: feature.AuditAll, Availability: feature.WithoutQuorum},
		"MoveLeader Downgrade": {Cost: feature.Essential, Audit: feature.AuditAll},
		"Snapshot": {
			Cost: feature.Paced, Storage: feature.StoresSnapshot, Scans: true, Audit: feature.AuditAll, Availability: feature.OnLearners,
		},
	},
	"etcdserverpb.Auth": {
		"AuthStatus":         {Cost: feature.Essential},
		"Authenticate":       {Cost: feature.Essential, Audit: feature.AuditFailures},
		"UserChangePassword": {Cost: feature.Essential, Storage: feature.StoresAuth, Audit: feature.AuditAll},

		"UserGet UserList RoleGet RoleList":                 {Cost: feature.Metered, Memory: feature.HoldsList},
		"UserAdd UserGrantRole RoleAdd RoleGrantPermission": {Cost: feature.Metered, Storage: feature.StoresAuth, Audit: feature.AuditAll},

		"AuthEnable AuthDisable UserDelete UserRevokeRole RoleDelete RoleRevokePermission": {Cost: feature.Essential, Audit: feature.AuditAll},
	},
	// The Lock and Election services call the KV, Watch and Lease services in process. Those inner
	// calls count against the rate limits.
	"v3lockpb.Lock": {
		"Lock":   {Cost: feature.ByHandler, Memory: feature.HoldsWaiter, Storage: feature.StoresData, Waits: true},
		"Unlock": {Cost: feature.ByHandler},
	},
	"v3electionpb.Election": {
		"Campaign":               {Cost: feature.ByHandler, Memory: feature.HoldsWaiter, Storage: feature.StoresData, Waits: true},
		"Observe":                {Cost: feature.ByHandler, Memory: feature.HoldsWaiter, Availability: feature.WithoutQuorum},
		"Proclaim Resign Leader": {Cost: feature.ByHandler, Storage: feature.StoresData},
	},
	"grpc.health.v1.Health": {
		"Check Watch": {Cost: feature.Free, Availability: feature.OnLearners},
		"List":        {Cost: feature.Free, Availability: feature.WithoutQuorum},
	},
})

func byFullName(services map[string]feature.Policies) policies {
	all := policies{}
	for service, groups := range services {
		for names, policy := range groups {
			for name := range strings.FieldsSeq(names) {
				all["/"+service+"/"+name] = policy
			}
		}
	}
	return all
}

// policies maps the full names of methods to their policies. It is not modified after New.
type policies map[string]*feature.Policy

// unknownPolicy applies to calls of methods that do not exist.
var unknownPolicy = &feature.Policy{Availability: feature.WithoutQuorum}

// of returns the policy of a gRPC method. It looks in etcdPolicies first, and then in this map. It
// returns unknownPolicy if the method is in neither.
func (all policies) of(method string) *feature.Policy {
	return cmp.Or(etcdPolicies[method], all[method], unknownPolicy)
}

// serviceOf splits a full gRPC method name into the service and the method.
func serviceOf(method string) (service, name string) {
	service, name, _ = strings.Cut(strings.TrimPrefix(method, "/"), "/")
	return service, name
}

// unimplemented rejects the methods that are not registered, with gRPC's own error messages.
func (s *Server) unimplemented(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	service, name := serviceOf(method)
	if _, known := s.grpc.GetServiceInfo()[service]; known {
		return status.Errorf(codes.Unimplemented, "unknown method %s for service %s", name, service)
	}
	return status.Errorf(codes.Unimplemented, "unknown service %s", service)
}

// hideContextErrors replaces internal context errors with etcd's timeout error
// (reqctx.HideInternalError), so that clientv3 does not repeat a write. It skips kvd's own
// services, which deliberately return DeadlineExceeded, with an explanation, for operations that
// are safe to repeat.
func hideContextErrors(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	resp, err := handle(ctx, req)
	if strings.HasPrefix(info.FullMethod, "/kvdpb.") {
		return resp, err
	}
	return resp, reqctx.HideInternalError(ctx, err)
}
