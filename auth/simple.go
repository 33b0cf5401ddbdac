package auth

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/authstate"
)

const (
	macBytes   = 16
	nonceBytes = 8
	// maxInUse limits the number of tokens whose last use is tracked. Using an untracked token does
	// not extend it: it expires one TTL after it was issued.
	maxInUse = 1 << 16
	// extendStep is the smallest extension of a token's expiry. Using a token leaves its expiry
	// unchanged if it would move by less than this.
	extendStep = time.Second
	// maxTokenBytes is the maximum length of a token. Longer tokens are rejected without decoding.
	maxTokenBytes = 4096
)

// simpleTokens are signed with a secret that all members share, so any member can verify any token:
//
//	base64url( mac[16] | generation | issued_ms | nonce[8] | user ) "." revision
//
// The secret changes whenever auth is turned on. A user's generation number changes when the
// password changes, and when the user is deleted and added again. A new secret or a new generation
// invalidates older tokens.
//
// A token is valid for its TTL from when it was issued, by the members' clocks. As in etcd, each
// use renews the token, but only in the memory of the member where it is used.
type simpleTokens struct {
	ttl time.Duration
	now func() time.Time

	mu    sync.RWMutex
	inUse map[string]*simpleToken
}

// simpleToken is a token whose signature has been verified.
type simpleToken struct {
	user       string
	generation uint64
	// secret is the key that signed the token.
	secret [authstate.SecretBytes]byte
	// end is the time at which the token expires, on the monotonic clock (timeutil.MonoNow).
	end atomic.Int64
}

func newSimpleTokens(ttl time.Duration, now func() time.Time) *simpleTokens {
	return &simpleTokens{ttl: ttl, now: now, inUse: map[string]*simpleToken{}}
}

func sign(secret, payload []byte, revision string) []byte {
	h := hmac.New(sha256.New, secret)
	h.Write([]byte("kvd simple token"))
	h.Write(payload)
	h.Write([]byte("." + revision))
	return h.Sum(nil)[:macBytes]
}

func (s *simpleTokens) assign(state *authstate.State, user string) (string, error) {
	u := state.User(user)
	if u == nil || !state.Enabled() {
		return "", rpctypes.ErrGRPCAuthFailed
	}
	payload := binary.AppendUvarint(nil, u.Generation)
	payload = binary.AppendUvarint(payload, uint64(s.now().UnixMilli()))
	var nonce [nonceBytes]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return "", fmt.Errorf("generate a token: %w", err)
	}
	payload = append(append(payload, nonce[:]...), user...)
	revision := strconv.FormatUint(state.Revision(), 10)
	mac := sign(state.Secret(), payload, revision)
	return base64.RawURLEncoding.EncodeToString(append(mac, payload...)) + "." + revision, nil
}

func (s *simpleTokens) user(state *authstate.State, token string) (string, uint64, bool) {
	now := s.now()
	s.mu.RLock()
	t := s.inUse[token]
	s.mu.RUnlock()
	if t == nil || string(t.secret[:]) != string(state.Secret()) {
		if t = s.verify(state, token, now); t == nil {
			return "", 0, false
		}
		s.remember(token, t, now)
	}
	u := state.User(t.user)
	if u == nil || u.Generation != t.generation {
		return "", 0, false
	}
	end := t.end.Load()
	if timeutil.MonoOf(now) >= end {
		return "", 0, false
	}
	if next := timeutil.MonoOf(now.Add(s.ttl)); next >= end+int64(extendStep) {
		t.end.CompareAndSwap(end, next)
	}
	return t.user, state.Revision(), true
}

// verify checks a token's signature and decodes the token. It returns nil if the token is invalid.
func (s *simpleTokens) verify(state *authstate.State, token string, now time.Time) *simpleToken {
	if len(token) > maxTokenBytes || len(state.Secret()) != authstate.SecretBytes {
		return nil
	}
	prefix, revision, ok := strings.Cut(token, ".")
	if !ok {
		return nil
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(prefix)
	if err != nil || len(b) < macBytes {
		return nil
	}
	mac, payload := b[:macBytes], b[macBytes:]
	if !hmac.Equal(mac, sign(state.Secret(), payload, revision)) {
		return nil
	}
	generation, n := binary.Uvarint(payload)
	if n <= 0 {
		return nil
	}
	issued, m := binary.Uvarint(payload[n:])
	if m <= 0 || len(payload) < n+m+nonceBytes {
		return nil
	}
	t := &simpleToken{user: string(payload[n+m+nonceBytes:]), generation: generation}
	copy(t.secret[:], state.Secret())
	// Cap the remaining lifetime at the TTL, so that a token does not last longer on a member whose
	// clock is behind the issuing member's.
	t.end.Store(timeutil.MonoOf(now.Add(min(time.UnixMilli(int64(issued)).Add(s.ttl).Sub(now), s.ttl))))
	return t
}

func (s *simpleTokens) remember(token string, t *simpleToken, now time.Time) {
	if timeutil.MonoOf(now) >= t.end.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.inUse) >= maxInUse {
		s.sweepLocked(now)
	}
	for old := range s.inUse {
		if len(s.inUse) < maxInUse {
			break
		}
		delete(s.inUse, old)
	}
	s.inUse[token] = t
}

func (s *simpleTokens) sweep() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sweepLocked(s.now())
}

func (s *simpleTokens) sweepLocked(now time.Time) {
	maps.DeleteFunc(s.inUse, func(_ string, t *simpleToken) bool { return timeutil.MonoOf(now) >= t.end.Load() })
}
