// Package feature defines how an operator feature plugs into a member. A feature is one package
// with a constructor that takes its dependencies and returns a [Feature]. The packages below this
// one are features, except admission.
//
// # Adding a feature
//
//  1. Define the service in proto/kvdpb, with a name that ends in Admin, and run make generate.
//  2. Create a package in server/internal/features, with a constructor like the one below.
//  3. Add scrub.New(c.Cluster) to the list in server/internal/serving/features.go. If tenants must
//     not have the feature, add it to the list in server/internal/serving/role.go instead.
//  4. Start a member and call /v3/scrubadmin/start. The JSON gateway translates the method.
//
// The constructor takes what the feature needs:
//
//	func New(c *cluster.Cluster) feature.Feature {
//		s := &server{c: c, runs: prometheus.NewCounter(prometheus.CounterOpts{Name: "kvd_scrub_runs_total"})}
//		policy := feature.Policy{Cost: feature.Essential, Audit: feature.AuditAll}
//		return feature.Feature{
//			Methods:  []feature.Method{feature.Unary(kvdpb.ScrubAdmin_Start_FullMethodName, policy, s.start)},
//			Routes:   []feature.Route{{Pattern: "/scrub", Cost: feature.Essential, Handler: s}},
//			Metrics:  []prometheus.Collector{s.runs},
//			Periodic: []feature.Loop{s.run},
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
// internal/feature/admission. Routes are not authenticated. To serve other members, register a
// service with c.Mesh.Registrar(). api/features_test.go has a complete example.
//
// The features below this package work the same way. They are here because api/deprecated.go also
// builds them, for programs that set the deprecated fields of api.Config.
package feature
