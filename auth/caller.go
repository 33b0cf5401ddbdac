package auth

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/shard/ownership"
)

// gatewayHeader is a header that only the JSON gateway sets. A request with this header carries the
// gateway's certificate, not the client's.
const gatewayHeader = "grpcgateway-accept"

// caller identifies the user of a request.
func (s *Service) caller(ctx context.Context, rules *Rules) (*Caller, error) {
	if !rules.state.Enabled() {
		return rules.Named(""), nil
	}
	token, ok := tokenOf(ctx)
	if !ok && reqctx.IsAdministrator(ctx) {
		return rules.Named(authstate.Root), nil
	}
	if !ok {
		name := ""
		if s.cfg.ClientCertAuth {
			name = commonName(ctx)
		}
		return rules.Named(name), nil
	}
	name, revision, ok := s.tokens.user(rules.state, token)
	if !ok {
		s.log.Debug("invalid auth token", zap.String("token-fingerprint", fingerprint(token)))
		return nil, rpctypes.ErrGRPCInvalidAuthToken
	}
	return &Caller{rules: rules, name: name, revision: revision}, nil
}

// tokenOf returns the token of a request. etcd's clients send it in the header "token", and HTTP
// clients of the gateway in "authorization".
func tokenOf(ctx context.Context) (string, bool) {
	for _, key := range []string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if v := metadata.ValueFromIncomingContext(ctx, key); len(v) > 0 {
			return strings.TrimPrefix(v[0], "Bearer "), true
		}
	}
	return "", false
}

// commonName returns the common name of the client's verified certificate, or an empty string.
func commonName(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok || len(metadata.ValueFromIncomingContext(ctx, gatewayHeader)) > 0 {
		return ""
	}
	for _, chain := range info.State.VerifiedChains {
		if len(chain) > 0 {
			return chain[0].Subject.CommonName
		}
	}
	return ""
}

// CallerName returns the name of the user who sent the request, or an empty string if there is no
// user. It uses the given rules (users and roles), and does not check whether they are current.
func (s *Service) CallerName(ctx context.Context, rules *Rules) (string, error) {
	c, err := s.caller(ctx, rules)
	if err != nil {
		return "", err
	}
	return c.name, nil
}

// KeysOf returns a function that lists the keys attached to a lease, to be passed to [Caller.KV].
// It returns nil until SetLeaseKeys has been called.
func (s *Service) KeysOf(ctx context.Context) func(lease int64) ([][]byte, error) {
	f := s.keys.Load()
	if f == nil {
		return nil
	}
	return func(lease int64) ([][]byte, error) { return (*f)(Exempt(ctx), lease) }
}

type markKey struct{}

// mark is stored in the context of an authorized request. It records how the request was
// authorized.
type mark struct {
	// version is the auth version under which the request's permissions were checked.
	version uint64
	// user is the name of the authenticated user, or empty if there is none.
	user string
}

func withMark(ctx context.Context, m mark) context.Context {
	return context.WithValue(ctx, markKey{}, m)
}

func markOf(ctx context.Context) mark {
	m, _ := ctx.Value(markKey{}).(mark)
	return m
}

// Exempt returns a context for one of kvd's internal requests, which are exempt from permission
// checks.
func Exempt(ctx context.Context) context.Context {
	return withMark(ctx, mark{version: ownership.AuthExempt})
}

// Version returns the version of the users and roles under which a request was authorized. Callers
// pass it to the shard in shard.Request.Auth. It is zero if authentication was disabled.
func Version(ctx context.Context) uint64 { return markOf(ctx).version }

// Fenced reports whether a request was authorized under a migration's fence or cutover alarm. The
// sequencer rejects the request unless its own auth version shows the same.
func Fenced(ctx context.Context) bool { return Version(ctx)&ownership.AuthFenced != 0 }

// IsOld reports whether an error means that a request was not executed because it was authorized
// under an outdated auth version.
func IsOld(err error) bool {
	if err == nil {
		return false
	}
	st, ok := status.FromError(err)
	return ok && st.Message() == oldText
}

var oldText = status.Convert(ownership.ErrOldAuth).Message()

// Writer returns the author of the writes that are made with ctx. For a client request, the author
// consists of the client's address and a name: the authenticated user, or else the common name of
// the client's certificate. For kvd's internal writes, it is the value set by writers.As.
func Writer(ctx context.Context) writers.Writer {
	w := writers.Of(ctx)
	p, ok := peer.FromContext(ctx)
	if !ok {
		return w
	}
	if w.User = markOf(ctx).user; w.User == "" {
		w.User = commonName(ctx)
	}
	switch a := p.Addr.(type) {
	case nil:
	case *net.TCPAddr:
		w.Address = a.AddrPort().Addr().Unmap().WithZone("")
	case *net.UnixAddr:
		w.Socket = true
	default:
		// The address of a JSON gateway client may be unknown.
		w.Address, _ = netip.ParseAddr(reqctx.RemoteAddress(ctx))
	}
	return w
}
