// Package feature defines how an operator feature plugs into a member. A feature has a constructor
// that takes its dependencies and returns a [Feature]. All features are in the folders below this
// one.
//
// # Layout
//
// Each feature has one folder. Its root package runs on the members, declares the gRPC methods and
// HTTP routes with their policies, and says where the feature's other parts are.
//
//	admin        shard operations, settings, rate limits, and the web console's files
//	adopt        converting the members of an etcd cluster in place
//	archive      the continuous backup; here the root has the format, and archiver runs on members
//	diagnostics  how a cluster is used
//	health       status, events, corruption checks, and whether a member is safe to stop
//	history      reading earlier versions of keys, and undoing changes
//	migrate      live migrations, standby clusters and the proxy
//	tenant       isolated clusters on the members of a host cluster
//
// A subpackage named client has multi-step procedures that use only the client API, so the
// simulator can run them. The commands, which parse flags and print, are below cmd/kvctl. A
// feature's replicated state is in placement/clusterstate.
//
// # Adding a feature
//
//  1. Define the service in proto/kvdpb, with a name that ends in Admin, and run make generate.
//  2. Create a package below this one, with a constructor like the one below.
//  3. Add scrub.New(c.Router) to the list in server/features.go. If tenants must not have the
//     feature, add it to the list in server/role.go instead.
//  4. Start a member and call /v3/scrubadmin/start. The JSON gateway translates the method.
//  5. Add its commands to a package below cmd/kvctl, and list them in cmd/kvctl/root.go.
//
// The constructor takes what the feature needs:
//
//	func New(r *router.Router) Feature {
//		s := &server{router: r, runs: prometheus.NewCounter(prometheus.CounterOpts{Name: "kvd_scrub_runs_total"})}
//		policy := Policy{Cost: Essential, Audit: AuditAll}
//		return Feature{
//			Methods:  []Method{Unary(kvdpb.ScrubAdmin_Start_FullMethodName, policy, s.start)},
//			Routes:   []Route{{Pattern: "/scrub", Cost: Essential, Handler: s}},
//			Metrics:  []prometheus.Collector{s.runs},
//			Periodic: []Loop{s.run},
//		}
//	}
//
// # Guarantees
//
// The API server applies the [Policy] of a method before it calls the handler. It refuses to start
// if a method of a registered service has no handler or no policy. A method requires the root role
// unless its policy says otherwise.
//
// # Policies and handlers
//
// The policy of a method declares its permission, its cost for a tenant, its audit line and whether
// it needs quorum. The cost is required. A handler that reads or writes keys checks them with
// admission. Routes are not authenticated. To serve other members, take
// c.Mesh.Registrar() as a dependency and register a service.
// api/features_test.go has a complete example.
//
// A feature cannot import packages api and server, because both import features. It names what it
// needs from the member in a Config, which the server fills in.
package feature
