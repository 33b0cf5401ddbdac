package netutil

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// UseRelogin makes an etcd client log in if authentication was enabled after the client connected.
// It adds an interceptor to a client configuration that has a user name and a password.
//
// Normally, etcd's client logs in again when the server reports that a request has no user. That
// does not work for a client that presents a certificate. The server takes the certificate's name
// as the user, and that user usually has no permissions. The server then reports a permission
// error, which does not trigger a login. In that case, the interceptor logs in once and retries the
// request.
func UseRelogin(config *clientv3.Config) {
	if config.Username != "" && config.Password != "" {
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(new(logins).intercept))
	}
}

// logins tracks the logins of one etcd client. Its interceptor runs inside clientv3's own
// interceptor, which logs in again and retries the requests.
type logins struct {
	mu sync.Mutex
	// requested is set once a rejected request has triggered a login.
	requested bool
	// The field last is the time of the last login response. The flag off is set if the server
	// responded that authentication is disabled.
	last time.Time
	off  bool
}

func (l *logins) intercept(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	began := time.Now()
	err := invoke(ctx, method, req, reply, conn, opts...)
	switch {
	case method == etcdserverpb.Auth_Authenticate_FullMethodName:
		l.recordLogin(err)
	case status.Code(err) == codes.PermissionDenied || rpctypes.ErrorDesc(err) == rpctypes.ErrorDesc(rpctypes.ErrGRPCUserNotFound):
		if l.helps(began) {
			return rpctypes.ErrGRPCUserEmpty
		}
	}
	return err
}

// recordLogin records the result of a login.
func (l *logins) recordLogin(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.off = rpctypes.ErrorDesc(err) == rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthNotEnabled)
	if err == nil || l.off && l.requested {
		l.last = time.Now()
	}
}

// helps reports whether logging in may help a rejected request, given the time at which the request
// started. Logging in cannot help if the request started after the last login, and so already
// carried a token.
func (l *logins) helps(began time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last.IsZero() || began.Before(l.last) {
		l.requested = true
		return true
	}
	if l.off {
		l.requested, l.last = false, time.Time{}
	}
	return false
}
