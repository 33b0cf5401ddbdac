package api

import (
	"errors"
	"fmt"
	"maps"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvd-io/kvd/feature"
)

// featureSet is all of a server's features (see package feature), merged into one. It is not
// modified after New.
type featureSet struct {
	feature.Feature
	services map[string]*grpc.ServiceDesc
	policies policies
	// routeCosts says how each HTTP route counts against a tenant's traffic limit. The key is the
	// first segment of the route's path.
	routeCosts map[string]feature.Cost
	onQuorum   []func(lost bool)
}

// combine merges features. It fails if a method has no valid policy, if two features provide the
// same method, or if a method of a service is missing.
func combine(features []feature.Feature) (*featureSet, error) {
	s := &featureSet{services: map[string]*grpc.ServiceDesc{}, policies: policies{}, routeCosts: maps.Clone(etcdRouteCosts)}
	s.Liveness, s.Readiness = map[string]feature.Check{}, map[string]feature.Check{}
	methods := map[string]feature.Method{}
	for _, f := range features {
		for _, m := range f.Methods {
			if _, taken := methods[m.Name]; taken {
				return nil, fmt.Errorf("api: two features provide %s", m.Name)
			}
			methods[m.Name] = m
		}
		for _, r := range f.Routes {
			if r.Cost != feature.Essential && r.Cost != feature.Free {
				return nil, fmt.Errorf("api: the cost of the route %s must be Essential or Free", r.Pattern)
			}
			s.Routes, s.routeCosts[firstSegment(r.Pattern)] = append(s.Routes, r), r.Cost
		}
		maps.Copy(s.Liveness, f.Liveness)
		maps.Copy(s.Readiness, f.Readiness)
		s.Metrics, s.Workers = append(s.Metrics, f.Metrics...), append(s.Workers, f.Workers...)
		if f.OnQuorum != nil {
			s.onQuorum = append(s.onQuorum, f.OnQuorum)
		}
	}
	for name := range methods {
		if service, _ := serviceOf(name); s.services[service] == nil {
			if err := s.addService(service, methods); err != nil {
				return nil, fmt.Errorf("api: %w", err)
			}
		}
		if s.policies[name] == nil {
			return nil, fmt.Errorf("api: the method %s does not exist", name)
		}
	}
	return s, nil
}

// addService builds the gRPC description of a service from its protobuf definition and from the
// methods that the features provide.
func (s *featureSet) addService(name string, methods map[string]feature.Method) error {
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	service, ok := found.(protoreflect.ServiceDescriptor)
	if !ok {
		return fmt.Errorf("the service %s does not exist", name)
	}
	desc := &grpc.ServiceDesc{ServiceName: name, Metadata: service.ParentFile().Path()}
	for i := range service.Methods().Len() {
		d := service.Methods().Get(i)
		short, streams := string(d.Name()), d.IsStreamingClient() || d.IsStreamingServer()
		m := methods["/"+name+"/"+short]
		switch {
		case streams && m.Stream != nil:
			desc.Streams = append(desc.Streams, grpc.StreamDesc{
				StreamName: short, Handler: m.Stream, ClientStreams: d.IsStreamingClient(), ServerStreams: d.IsStreamingServer(),
			})
		case !streams && m.Unary != nil:
			desc.Methods = append(desc.Methods, grpc.MethodDesc{MethodName: short, Handler: m.Unary})
		default:
			return fmt.Errorf("no feature provides %s", d.FullName())
		}
		if err := checkPolicy(m.Policy, streams); err != nil {
			return fmt.Errorf("%s: %w", d.FullName(), err)
		}
		s.policies[m.Name] = m.Policy
	}
	s.services[name] = desc
	return nil
}

// checkPolicy rejects a policy that the server could not enforce.
func checkPolicy(p *feature.Policy, streams bool) error {
	switch {
	case p == nil || p.Cost == 0:
		return errors.New("the policy has no cost")
	case streams && (p.Cost == feature.Metered || p.Cost == feature.Essential || p.Memory == feature.HoldsKeys || p.Memory == feature.HoldsList):
		return errors.New("the policy is for a unary method")
	case !streams && (p.Cost == feature.Paced || p.Memory == feature.HoldsChunks || p.Memory == feature.HoldsEvents):
		return errors.New("the policy is for a stream")
	}
	return nil
}

// etcdRouteCosts says how each HTTP route of etcd's API counts against a tenant's traffic limit.
// The key is the first segment of the path. Routes need no storage or memory policy: no route
// stores data itself, and every request counts against the tenant's memory budget.
var etcdRouteCosts = map[string]feature.Cost{
	// The JSON gateway calls gRPC methods, which apply the limits themselves.
	"v3": feature.ByHandler, "v3beta": feature.ByHandler,
	// Requests for /metrics are rejected only while the tenant is far over its traffic limit (see
	// limit.Bill.Overdrawn). That is what feature.Essential means for an HTTP route.
	"metrics": feature.Essential,
	"health":  feature.Free, "livez": feature.Free, "readyz": feature.Free, "version": feature.Free, "debug": feature.Free,
}

func firstSegment(path string) string {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return first
}
