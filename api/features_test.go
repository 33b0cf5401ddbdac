package api

import (
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// example returns a small feature for tests. It implements the Fitness service, which the client
// port does not otherwise serve. Its background worker sends to events when it starts and when it
// stops.
func example(policy feature.Policy, events chan<- string) feature.Feature {
	calls := prometheus.NewCounter(prometheus.CounterOpts{Name: "kvd_example_calls_total", Help: "Calls of the example."})
	check := func(context.Context, *kvdpb.FitnessRequest) (*kvdpb.FitnessResponse, error) {
		calls.Inc()
		return &kvdpb.FitnessResponse{}, nil
	}
	page := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") }
	return feature.Feature{
		Methods:   []feature.Method{feature.Unary(kvdpb.Fitness_Check_FullMethodName, policy, check)},
		Routes:    []feature.Route{{Pattern: "/example", Cost: feature.Free, Handler: http.HandlerFunc(page)}},
		Readiness: map[string]feature.Check{"example": func(context.Context) error { return io.ErrNoProgress }},
		Metrics:   []prometheus.Collector{calls},
		Workers: []feature.Loop{func(ctx context.Context) {
			events <- "started"
			<-ctx.Done()
			events <- "stopped"
		}},
	}
}

func TestRegisteredFeatureIsServedAndItsWorkersRun(t *testing.T) {
	users, err := auth.NewService(auth.Config{Placement: newFakeUsers(t), Token: "simple", BcryptCost: bcrypt.MinCost, RequestTimeout: time.Minute})
	require.NoError(t, err)
	defer users.Close()
	core, logs := observer.New(zap.InfoLevel)
	events := make(chan string, 2)
	f := newFixture(t, func(c *Config) {
		c.Features = []feature.Feature{example(feature.Policy{Cost: feature.Essential, Audit: feature.AuditAll}, events)}
		c.Auth, c.Gateway, c.Tenancy.Audit = users, true, zap.New(core)
	})
	defer http.DefaultClient.CloseIdleConnections()
	require.Equal(t, "started", <-events)
	token := func(user string) string {
		token, err := users.Authenticate(t.Context(), user, "pw")
		require.NoError(t, err)
		return token
	}
	call := func(user string) error {
		ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, token(user))
		return second(kvdpb.NewFitnessClient(f.client.ActiveConnection()).Check(ctx, &kvdpb.FitnessRequest{}))
	}

	require.ErrorIs(t, call("alice"), rpctypes.ErrGRPCPermissionDenied, "a method requires root by default")
	require.NoError(t, call("root"))
	code, body, _ := f.post("/v3/fitness/check", `{}`, "Authorization", token("root"))
	require.Equal(t, http.StatusOK, code, body)
	require.Equal(t, 3, logs.FilterField(zap.String("action", "Fitness/Check")).Len())

	for path, want := range map[string]string{
		"/example":        "hello",
		"/metrics":        "kvd_example_calls_total 2\n",
		"/readyz/example": io.ErrNoProgress.Error(),
	} {
		_, body := f.request(http.MethodGet, path, "")
		require.Contains(t, body, want)
	}
	for _, path := range []string{"/example", "/v3/fitness/check"} {
		code, _, _ = f.post(path, `{}`, "Origin", "https://other.example")
		require.Equal(t, http.StatusForbidden, code, path)
	}

	f.server.Stop(0)
	require.Len(t, events, 1, "Stop waits for the worker")
}

func TestFeaturesWithInvalidPoliciesOrMethodsAreRejected(t *testing.T) {
	valid := example(feature.Policy{Cost: feature.Free}, nil)
	service := func(desc *grpc.ServiceDesc, names string) feature.Feature {
		return feature.Feature{Methods: feature.Service(desc, nil, feature.Policies{names: {Cost: feature.Free}})}
	}
	for want, features := range map[string][]feature.Feature{
		"the policy has no cost":                        {example(feature.Policy{}, nil)},
		"the policy is for a stream":                    {example(feature.Policy{Cost: feature.Paced}, nil)},
		"two features provide /kvdpb.Fitness/Check":     {valid, valid},
		"no feature provides kvdpb.History.Versions":    {service(&kvdpb.History_ServiceDesc, "Reach Resolve Range")},
		"the method /kvdpb.Fitness/Typo does not exist": {service(&kvdpb.Fitness_ServiceDesc, "Check Typo")},
		"the cost of the route /example":                {{Routes: []feature.Route{{Pattern: "/example"}}}},
	} {
		require.ErrorContains(t, second(combine(features)), want)
	}
}
