package direct

import (
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// New is like clientv3.New, but the client sends each request directly to the owner of its keys.
func New(cfg clientv3.Config) (*clientv3.Client, error) {
	cfg.DialOptions = append(slices.Clip(cfg.DialOptions),
		// Ignore the service config of etcd's client, which only selects round_robin. That is safe,
		// because this package's policy falls back to round_robin.
		grpc.WithDisableServiceConfig(),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"`+policyName+`":{}}]}`),
		grpc.WithChainUnaryInterceptor(newRoutes().intercept),
	)
	return clientv3.New(cfg)
}

// request is the state of one attempt to send a client request. The interceptor passes it to the
// gRPC picker, which chooses the connection. One goroutine at a time uses it.
type request struct {
	routes *routes
	// route is the cached route for the request's smallest key, or nil if unknown. whole means that
	// the route's range contains all keys of the request.
	route *route
	whole bool
	began time.Duration
	// directed is set if the picker chose the connection to the keys' owner, instead of using round
	// robin.
	directed bool
	// conn is the connection on which the request is in flight.
	conn *conn
}

type requestKey struct{}

// intercept runs once for each attempt of a request, inside the stock client's retry loop.
func (r *routes) intercept(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	k, ok := keysOf(method, req)
	if !ok {
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	q := &request{routes: r, began: r.now()}
	q.route, q.whole = r.find(k)
	err := invoke(context.WithValue(ctx, requestKey{}, q), method, req, reply, cc, opts...)
	answered := true
	switch status.Code(err) {
	case codes.Canceled, codes.DeadlineExceeded, codes.Unavailable:
		answered = false
		if q.directed {
			// Forget the route. The owner may be down, and the next request must not wait for it.
			r.forget(q.route)
		}
	}
	q.leave(answered)
	return err
}
