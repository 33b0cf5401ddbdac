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

// New is clientv3.New for a client that asks the owners of keys directly.
func New(cfg clientv3.Config) (*clientv3.Client, error) {
	cfg.DialOptions = append(slices.Clip(cfg.DialOptions),
		// The stock client's service configuration asks for round_robin and nothing else, which the
		// policy goes by as well.
		grpc.WithDisableServiceConfig(),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"`+policyName+`":{}}]}`),
		grpc.WithChainUnaryInterceptor(newRoutes().intercept),
	)
	return clientv3.New(cfg)
}

// request is one attempt of a request, shared with the picker. One goroutine at a time uses it.
type request struct {
	routes *routes
	// route is the route of the first key, or nil if unknown. whole means that it covers all keys.
	route *route
	whole bool
	began time.Duration
	// directed: it went to the owner.
	directed bool
	// conn is the connection that it waits on.
	conn *conn
}

type requestKey struct{}

// intercept runs once for each try of a request, below the retries of the stock client.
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
			// The owner may be down, so the next request must not wait for it.
			r.forget(q.route)
		}
	}
	q.leave(answered)
	return err
}
