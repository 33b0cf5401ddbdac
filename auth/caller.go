package auth

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/internal/request/remote"
	"github.com/kvd-io/kvd/placement/authstate"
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
	if !ok && remote.IsAdministrator(ctx) {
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
