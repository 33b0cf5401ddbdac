package auth

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// manualClock is a clock that only the test advances.
type manualClock struct{ now time.Time }

func (c *manualClock) Now() time.Time { return c.now }

func TestSimpleTokenIsValidOnAllMembersUntilExpiredOrInvalidated(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	clock := &manualClock{now: time.Unix(1000, 0)}
	one, two := newSimpleTokens(time.Minute, clock.Now), newSimpleTokens(time.Minute, clock.Now)
	token, err := one.assign(w.f.Auth(), "alice")
	require.NoError(t, err)
	good := func(s *simpleTokens) bool {
		name, revision, ok := s.user(w.f.Auth(), token)
		if ok {
			require.Equal(t, "alice", name)
			require.Equal(t, w.f.Auth().Revision(), revision)
		}
		return ok
	}
	require.True(t, good(one))
	require.True(t, good(two), "another member knows it at once")
	for i := range token {
		forged := []byte(token)
		forged[i] ^= 1
		_, _, ok := two.user(w.f.Auth(), string(forged))
		require.False(t, ok, "byte %d", i)
	}
	for _, bad := range []string{"", ".", "a.1", token + "0", "0" + token, strings.Repeat("a", maxTokenBytes) + ".1"} {
		_, _, ok := two.user(w.f.Auth(), bad)
		require.False(t, ok, "%q", bad)
	}
	// Using a token extends its lifetime, but only on the member where it is used.
	for range 3 {
		clock.now = clock.now.Add(40 * time.Second)
		require.True(t, good(one))
	}
	require.False(t, good(two))
	clock.now = clock.now.Add(time.Minute)
	require.False(t, good(one))
	one.sweep()
	require.Empty(t, one.inUse)

	// A password change invalidates the token. Unrelated changes do not.
	token, err = one.assign(w.f.Auth(), "alice")
	require.NoError(t, err)
	w.role("another")
	w.f.catchUp()
	require.True(t, good(one))
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_ChangePassword{ChangePassword: &kvdpb.AuthPutUser{Name: "alice"}}})
	w.f.catchUp()
	require.False(t, good(one))
	require.False(t, good(two))

	// Disabling and re-enabling authentication also invalidates the token.
	token, err = one.assign(w.f.Auth(), "alice")
	require.NoError(t, err)
	require.True(t, good(one))
	w.turn(false)
	w.turn(true)
	w.f.catchUp()
	require.False(t, good(one))
	require.False(t, good(two))
	_, err = one.assign(w.f.Auth(), "nobody")
	require.Error(t, err)
}

func TestSimpleTokenCacheEvictsOneTokenWhenFull(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	clock := &manualClock{now: time.Unix(1000, 0)}
	s := newSimpleTokens(time.Minute, clock.Now)
	for i := range maxInUse {
		live := &simpleToken{}
		live.end.Store(timeutil.MonoOf(clock.now.Add(time.Hour)))
		s.inUse[strconv.Itoa(i)] = live
	}
	require.Len(t, s.inUse, maxInUse)
	token, err := s.assign(w.f.Auth(), "alice")
	require.NoError(t, err)
	_, _, ok := s.user(w.f.Auth(), token)
	require.True(t, ok)
	require.Equal(t, maxInUse, len(s.inUse), "the new token replaces exactly one other")
	require.NotNil(t, s.inUse[token])
}

func keyFiles(t *testing.T, kind string) (private, public string) {
	dir := t.TempDir()
	var key, pub any
	var err error
	switch kind {
	case "RS", "PS":
		k, e := rsa.GenerateKey(rand.Reader, 2048)
		key, pub, err = k, &k.PublicKey, e
	case "ES":
		k, e := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		key, pub, err = k, &k.PublicKey, e
	default:
		public, k, e := ed25519.GenerateKey(rand.Reader)
		key, pub, err = k, public, e
	}
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	pubDER, err := x509.MarshalPKIXPublicKey(pub)
	require.NoError(t, err)
	private, public = filepath.Join(dir, "private"), filepath.Join(dir, "public")
	require.NoError(t, os.WriteFile(private, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600))
	require.NoError(t, os.WriteFile(public, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: pubDER}), 0o600))
	return private, public
}

func TestJWTIsAcceptedOnlyIfSignedUnexpiredAndWellFormed(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	state := w.f.Auth()
	clock := &manualClock{now: time.Now()}
	make := func(option string) tokens {
		s, err := newTokens(option, 0, clock.Now, zap.NewNop())
		require.NoError(t, err, option)
		return s
	}
	secret := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(secret, []byte("top secret"), 0o600))
	for _, method := range []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "EdDSA", "HS256", "HS384", "HS512"} {
		clock.now = time.Now()
		var both, verify tokens
		if strings.HasPrefix(method, "HS") {
			both = make("jwt,priv-key=" + secret + ",sign-method=" + method + ",ttl=1m")
			verify = both
		} else {
			private, public := keyFiles(t, method[:2])
			both = make("jwt,pub-key=" + public + ",priv-key=" + private + ",sign-method=" + method + ",ttl=1m")
			verify = make("jwt,pub-key=" + public + ",sign-method=" + method)
			_, err := verify.assign(state, "alice")
			require.ErrorIs(t, err, ErrVerifyOnly)
			other, _ := keyFiles(t, method[:2])
			_, err = newTokens("jwt,pub-key="+public+",priv-key="+other+",sign-method="+method, 0, clock.Now, zap.NewNop())
			require.ErrorIs(t, err, ErrKeyMismatch)
		}
		token, err := both.assign(state, "alice")
		require.NoError(t, err)
		name, revision, ok := verify.user(state, token)
		require.True(t, ok, method)
		require.Equal(t, "alice", name)
		require.Equal(t, state.Revision(), revision)
		_, _, ok = verify.user(state, token[:len(token)-4]+"AAAA")
		require.False(t, ok)
		clock.now = clock.now.Add(2 * time.Minute)
		_, _, ok = verify.user(state, token)
		require.False(t, ok, "expired")
	}
	// An unsigned token is rejected, and so is a token with missing or malformed claims.
	s := make("jwt,priv-key=" + secret + ",sign-method=HS256")
	unsigned, err := jwt.NewWithClaims(jwt.SigningMethodNone, jwt.MapClaims{"username": "root", "revision": 99}).SignedString(jwt.UnsafeAllowNoneSignatureType)
	require.NoError(t, err)
	_, _, ok := s.user(state, unsigned)
	require.False(t, ok)
	for _, claims := range []jwt.MapClaims{{}, {"username": 7, "revision": 1}, {"username": "root"},
		{"username": "root", "revision": "1"}, {"username": "root", "revision": -1}} {
		odd, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte("top secret"))
		require.NoError(t, err)
		_, _, ok := s.user(state, odd)
		require.False(t, ok, "%v", claims)
	}
}

func TestInvalidAuthTokenFlagValuesAreRejected(t *testing.T) {
	for _, good := range []string{"simple", "", "simple,x=y"} {
		require.NoError(t, CheckTokenOption(good), good)
	}
	secret := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(secret, []byte("x"), 0o600))
	for option, want := range map[string]error{
		"other": ErrInvalidAuthOpts, "jwt": ErrInvalidAuthOpts, "jwt,sign-method": ErrInvalidAuthOpts,
		"jwt,sign-method=HS256,sign-method=HS256": ErrInvalidAuthOpts, "jwt,sign-method=XX": ErrInvalidAuthMethod,
		"jwt,sign-method=HS256": ErrMissingKey, "jwt,sign-method=RS256": ErrMissingKey,
		"jwt,sign-method=none,priv-key=" + secret:          nil,
		"jwt,sign-method=RS256,priv-key=" + secret:         nil,
		"jwt,sign-method=RS256,pub-key=" + secret:          nil,
		"jwt,sign-method=HS256,priv-key=/none":             os.ErrNotExist,
		"jwt,ttl=x,sign-method=HS256,priv-key=" + secret:   ErrInvalidAuthOpts,
		"jwt,ttl=1=2,sign-method=HS256,priv-key=" + secret: ErrInvalidAuthOpts,
	} {
		err := CheckTokenOption(option)
		require.Error(t, err, option)
		if want != nil {
			require.ErrorIs(t, err, want, option)
		}
	}
}

// FuzzSimpleToken checks that arbitrary input is not accepted as a token. It also signs the input,
// to reach the parser behind the signature check, which must not panic.
func FuzzSimpleToken(f *testing.F) {
	state := authstate.New()
	for i, c := range []*kvdpb.AuthCommand{
		{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: "root", NoPassword: true}}},
		{Change: &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: "root", Role: "root"}}},
		{Change: &kvdpb.AuthCommand_Switch{Switch: &kvdpb.AuthSwitch{On: true, Secret: make([]byte, authstate.SecretBytes)}}},
	} {
		var err error
		c.Id, c.Checked = uint64(i+1), state.Version()
		state, _, err = state.Apply(c)
		require.NoError(f, err)
	}
	s := newSimpleTokens(time.Hour, time.Now)
	signed := func(payload string) string {
		return base64.RawURLEncoding.EncodeToString(append(sign(state.Secret(), []byte(payload), "1"), payload...)) + ".1"
	}
	valid := "\x01\x01" + strings.Repeat("n", nonceBytes) + "root"
	require.NotNil(f, s.verify(state, signed(valid), time.Now()), "signed input must reach the parser")
	for _, seed := range []string{"", "AAAA.1", "a.b.c", valid, "\x01\x01", "\x01" + strings.Repeat("\xff", 11), strings.Repeat("A", 40) + ".1"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, input string) {
		require.Nil(t, s.verify(state, input, time.Now()), "accepted without a signature")
		if parsed := s.verify(state, signed(input), time.Now()); parsed != nil {
			require.True(t, strings.HasSuffix(input, parsed.user))
			require.LessOrEqual(t, len(parsed.user), len(input)-nonceBytes-2)
		}
	})
}
