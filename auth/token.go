package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/authstate"
)

// Errors for an invalid --auth-token. Their messages match etcd's.
var (
	ErrInvalidAuthOpts   = errors.New("auth: invalid auth options")
	ErrInvalidAuthMethod = errors.New("auth: invalid auth signature method")
	ErrMissingKey        = errors.New("auth: missing key data")
	ErrKeyMismatch       = errors.New("auth: public and private keys don't match")
	ErrVerifyOnly        = errors.New("auth: token signing attempted with verify-only key")
)

// tokens issues and verifies tokens of one kind.
type tokens interface {
	// assign issues a token for a user.
	assign(state *authstate.State, user string) (string, error)
	// user returns a token's user and the auth revision that it is valid for. ok is false for an
	// unknown or expired token.
	user(state *authstate.State, token string) (name string, revision uint64, ok bool)
	// sweep drops the in-memory state of expired tokens.
	sweep()
}

// newTokens returns the token provider for a value of --auth-token. ttl applies only to simple
// tokens.
func newTokens(option string, ttl time.Duration, now func() time.Time, log *zap.Logger) (tokens, error) {
	kind, options, err := parseTokenOption(option)
	if err != nil {
		return nil, err
	}
	switch kind {
	case "simple":
		if len(options) > 0 {
			log.Warn("simple tokens take no options; ignoring them", zap.Int("options", len(options)))
		}
		return newSimpleTokens(ttl, now), nil
	case "jwt":
		return newJWT(options, now, log)
	case "":
		return noTokens{}, nil
	}
	return nil, fmt.Errorf("%w: --auth-token of type %q", ErrInvalidAuthOpts, kind)
}

// CheckTokenOption validates a value of --auth-token. It reads the key files that the value names.
func CheckTokenOption(option string) error {
	_, err := newTokens(option, time.Second, time.Now, zap.NewNop())
	return err
}

// parseTokenOption splits "kind,option=value,...".
func parseTokenOption(s string) (kind string, options map[string]string, err error) {
	parts := strings.Split(s, ",")
	options = map[string]string{}
	for _, part := range parts[1:] {
		name, value, ok := strings.Cut(part, "=")
		if _, twice := options[name]; !ok || twice || strings.Contains(value, "=") {
			return "", nil, fmt.Errorf("%w: --auth-token: option %q is malformed or repeated", ErrInvalidAuthOpts, name)
		}
		options[name] = value
	}
	return parts[0], options, nil
}

// noTokens implements --auth-token="", which issues no tokens.
type noTokens struct{}

func (noTokens) assign(*authstate.State, string) (string, error) {
	return "", rpctypes.ErrGRPCAuthFailed
}

func (noTokens) user(*authstate.State, string) (string, uint64, bool) { return "", 0, false }

func (noTokens) sweep() {}

// fingerprint returns a short hash that identifies a token in the log without revealing it.
func fingerprint(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:6])
}
