package auth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

const (
	// maxRulesAge is how long a member may keep serving serializable reads and watches after the
	// sequencer last confirmed that the member's users and roles are current. The limit applies
	// only while the sequencer is reachable.
	maxRulesAge = 3 * time.Second
	// confirmInterval is how often the member checks with the sequencer that its users and roles
	// are current, while authentication is enabled.
	confirmInterval = time.Second
	// sweepEvery is how often expired tokens are dropped.
	sweepEvery = time.Minute
	// recheckFirst and recheckMax are the initial and maximum backoff. A request that was checked
	// against outdated users and roles waits this long for an update before it is checked again.
	recheckFirst = time.Millisecond
	recheckMax   = 50 * time.Millisecond
	// authOffTimeout limits the wait for the sequencer's auth version on a member where
	// authentication is disabled. If the sequencer does not respond in time, the member serves the
	// request anyway.
	authOffTimeout = 500 * time.Millisecond
)

// Placement is the part of placement.Node that a Service uses.
type Placement interface {
	// Auth returns the users and roles that this member has applied.
	Auth() *authstate.State
	// Current queries the sequencer. The result has the current auth version in
	// Reading.AuthVersion.
	Current(ctx context.Context) (ownership.Grant, error)
	// Barrier waits until this member has applied every change that completed before the call.
	Barrier(ctx context.Context) error
	// ChangeAuth commits a change of users or roles; see placement.Node.
	ChangeAuth(ctx context.Context, cmd *kvdpb.AuthCommand) error
}

// Config configures a Service.
type Config struct {
	Placement Placement
	// Token is the value of --auth-token. TokenTTL is the value of --auth-token-ttl, and defaults
	// to 5 minutes.
	Token    string
	TokenTTL time.Duration
	// BcryptCost is the value of --bcrypt-cost, and defaults to 10.
	BcryptCost int
	// If ClientCertAuth is set, a request without a token is authenticated by the common name of
	// the client certificate.
	ClientCertAuth bool
	// RequestTimeout limits how long a request is retried while this member's users and roles are
	// outdated.
	RequestTimeout time.Duration
	Logger         *zap.Logger
	// Now returns the current time. It is used for token expiry, and to track when the sequencer
	// last confirmed this member's users and roles. The default is time.Now.
	Now func() time.Time
}

func (c *Config) fill() error {
	if c.Placement == nil {
		return errors.New("auth: Placement is needed")
	}
	if c.TokenTTL <= 0 {
		c.TokenTTL = 5 * time.Minute
	}
	c.BcryptCost = cmp.Or(c.BcryptCost, 10)
	if c.RequestTimeout <= 0 {
		c.RequestTimeout = 7 * time.Second
	}
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	if c.Now == nil {
		c.Now = time.Now
	}
	return nil
}

// Service authenticates and authorizes the requests that one member receives. It is safe for
// concurrent use.
type Service struct {
	// standbyGuard holds the argument of GuardStandby.
	standbyGuard atomic.Pointer[func(context.Context) error]

	cfg    Config
	log    *zap.Logger
	tokens tokens
	hasher *hasher
	// contact tracks whether the sequencer is reachable. It is kept up to date only while
	// authentication is enabled.
	contact *contact
	// known caches the Rules for the auth state that was read last.
	known atomic.Pointer[Rules]
	// keys lists the keys of a lease. It is nil until SetLeaseKeys is called.
	keys atomic.Pointer[LeaseKeys]

	mu struct {
		sync.Mutex
		// changed is closed and replaced when the users or roles may have changed.
		changed chan struct{}
		// on records whether authentication was enabled at the last call of Changed.
		on bool
	}

	stop   <-chan struct{}
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// LeaseKeys returns the keys that are attached to a lease, or none if the lease does not exist.
type LeaseKeys func(ctx context.Context, lease int64) ([][]byte, error)

// NewService returns a service, which must be closed. Changed must be called whenever
// Placement.Auth returns a new state.
func NewService(cfg Config) (*Service, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	s := &Service{cfg: cfg, log: cfg.Logger, contact: newContact()}
	var err error
	if s.tokens, err = newTokens(cfg.Token, cfg.TokenTTL, cfg.Now, cfg.Logger); err != nil {
		return nil, err
	}
	if s.hasher, err = newHasher(cfg.BcryptCost); err != nil {
		return nil, fmt.Errorf("auth: --bcrypt-cost: %w", err)
	}
	s.mu.changed = make(chan struct{})
	ctx, cancel := context.WithCancel(context.Background())
	s.stop, s.cancel = ctx.Done(), cancel
	s.wg.Go(func() { s.run(ctx) })
	return s, nil
}

// Close stops the background goroutine and waits for it.
func (s *Service) Close() {
	s.cancel()
	s.wg.Wait()
}

// SetLeaseKeys sets the function that lists a lease's keys.
func (s *Service) SetLeaseKeys(f LeaseKeys) { s.keys.Store(&f) }

// Off reports whether requests need no checks, as far as this member knows: authentication is
// disabled and the cluster is not a standby.
func (s *Service) Off() bool { return s.cfg.Placement.Auth().Version() == 0 }

// Rules returns the rules for the auth state that this member has applied.
func (s *Service) Rules() *Rules {
	state := s.cfg.Placement.Auth()
	r := s.known.Load()
	if r != nil && r.state == state {
		return r
	}
	next := NewRules(state)
	// Cache the new rules with compare-and-swap. Otherwise a slower goroutine could overwrite newer
	// rules with older ones, and the newer rules would have to be built again.
	s.known.CompareAndSwap(r, next)
	return next
}

// Changed notifies the service that the users or roles may have changed.
func (s *Service) Changed() {
	on := !s.Off()
	s.mu.Lock()
	defer s.mu.Unlock()
	if on && !s.mu.on {
		// This member has just learned that authentication is enabled, so treat its users and roles
		// as if the sequencer had just confirmed that they are current.
		s.contact.responded(s.cfg.Now(), true)
	}
	s.mu.on = on
	close(s.mu.changed)
	s.mu.changed = make(chan struct{})
}

// News returns a channel that is closed when the users or roles may have changed. Call News before
// Rules, so that no change is missed.
func (s *Service) News() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.changed
}

// Check returns etcd's error if the caller lacks a permission.
type Check func(c *Caller) error

// Run authorizes a client's request by calling check, and then executes it by calling do. The
// context that do receives carries the auth version of the check. do must pass that context on, so
// that the shard can verify that the version is current. If do returns ownership.ErrOldAuth, the
// request is authorized and executed again.
func (s *Service) Run(ctx context.Context, check Check, do func(ctx context.Context) error) error {
	return s.authorizeAndRun(ctx, check, do, false)
}

// RunConfirmed is like Run, but for requests that never reach a shard. No shard can check such a
// request's auth version, so RunConfirmed itself confirms the version with the sequencer before it
// calls do.
func (s *Service) RunConfirmed(ctx context.Context, check Check, do func(ctx context.Context) error) error {
	return s.authorizeAndRun(ctx, check, do, true)
}

func (s *Service) authorizeAndRun(ctx context.Context, check Check, do func(ctx context.Context) error, confirm bool) error {
	until := s.cfg.Now().Add(s.cfg.RequestTimeout)
	delay := timeutil.NewBackoff(recheckFirst, recheckMax)
	for {
		changed := s.News()
		rules := s.Rules()
		user, err := s.permit(ctx, rules, check)
		current := true
		if err != nil || confirm {
			var cerr error
			if current, cerr = s.confirm(ctx, rules); cerr != nil {
				return cerr
			}
		}
		if current {
			if err != nil {
				return err
			}
			marked := ctx
			if v := rules.Version(); v != 0 {
				marked = withMark(ctx, mark{version: v, user: user})
			}
			if err = do(marked); !IsOld(err) {
				return err
			}
		}
		if s.cfg.Now().After(until) {
			return rpctypes.ErrGRPCTimeout
		}
		if err := s.await(ctx, changed, delay.Next()); err != nil {
			return err
		}
	}
}

// GuardStandby adds a check for all requests to a standby that has authentication disabled.
func (s *Service) GuardStandby(guard func(context.Context) error) { s.standbyGuard.Store(&guard) }

// permit checks a request against rules and returns its user.
func (s *Service) permit(ctx context.Context, rules *Rules, check Check) (user string, err error) {
	if rules.Version() == 0 {
		return "", nil
	}
	if guard := s.standbyGuard.Load(); guard != nil && !rules.state.Enabled() {
		if err := (*guard)(ctx); err != nil {
			return "", err
		}
	}
	c, err := s.caller(ctx, rules)
	if err != nil {
		return "", err
	}
	return c.name, check(c)
}

// await blocks until the given channel signals new users or roles, or until the given duration has
// passed.
func (s *Service) await(ctx context.Context, changed <-chan struct{}, wait time.Duration) error {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C:
	case <-s.stop:
		return rpctypes.ErrGRPCStopped
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// confirm asks the sequencer whether the given users and roles (rules) are still current. If the
// sequencer is unreachable, confirm still returns true in two cases: authentication is disabled on
// this member, or the request may be served without quorum.
func (s *Service) confirm(ctx context.Context, rules *Rules) (current bool, err error) {
	timeout := s.cfg.RequestTimeout
	if rules.Version() == 0 {
		timeout = authOffTimeout
	}
	wait, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reachable := context.Background()
	if reqctx.AllowedWithoutQuorum(ctx) {
		if reachable = s.contact.whileReachable(); reachable.Err() != nil {
			return true, nil
		}
		defer context.AfterFunc(reachable, cancel)()
	}
	asked := s.cfg.Now()
	g, err := s.cfg.Placement.Current(wait)
	switch {
	case err == nil:
	case ctx.Err() != nil:
		return false, ctx.Err()
	case rules.Version() == 0, reachable.Err() != nil:
		return true, nil
	default:
		return false, rpctypes.ErrGRPCTimeout
	}
	current = g.Reading.AuthVersion == rules.Version()
	s.contact.responded(asked, current)
	return current, nil
}

// Fresh returns an error if authentication is enabled and this member's users and roles lag behind
// the sequencer's. The caller must then reject serializable reads and watches. Fresh returns nil
// while the sequencer is unreachable.
func (s *Service) Fresh() error {
	if !s.Off() && s.contact.lagging(s.cfg.Now()) {
		return rpctypes.ErrGRPCNoLeader
	}
	return nil
}

// run is the background loop. While authentication is enabled, it periodically checks with the
// sequencer that the users and roles are current. It also drops expired tokens.
func (s *Service) run(ctx context.Context) {
	sweep := time.NewTicker(sweepEvery)
	defer sweep.Stop()
	for {
		changed := s.News()
		var ask <-chan time.Time
		if !s.Off() {
			ask = time.After(confirmInterval)
			wait, cancel := context.WithTimeout(ctx, confirmInterval)
			if _, err := s.confirm(wait, s.Rules()); err != nil {
				s.contact.lost()
			}
			cancel()
		} else {
			s.contact.responded(time.Time{}, false)
		}
		select {
		case <-s.stop:
			return
		case <-ask:
		case <-changed:
		case <-sweep.C:
			s.tokens.sweep()
		}
	}
}

// contact tracks whether this member can reach the sequencer, and when the sequencer last confirmed
// that this member has the current users and roles.
type contact struct {
	mu sync.Mutex
	// confirmed is the start time of the last request in which the sequencer confirmed that this
	// member's users and roles are current.
	confirmed time.Time
	// reachable is canceled when the sequencer does not respond to the periodic check of the auth
	// version. It is replaced with a new context when the sequencer responds again.
	reachable context.Context
	cancel    context.CancelFunc
	// changed is closed and replaced when the sequencer becomes unreachable or reachable again.
	changed chan struct{}
}

func newContact() *contact {
	c := &contact{changed: make(chan struct{})}
	c.reachable, c.cancel = context.WithCancel(context.Background())
	return c
}

// responded records that the sequencer responded to a request that was sent at the given time. The
// parameter "current" is true if the sequencer had the same auth version as this member.
func (c *contact) responded(started time.Time, current bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if current && started.After(c.confirmed) {
		c.confirmed = started
	}
	if c.reachable.Err() != nil {
		c.reachable, c.cancel = context.WithCancel(context.Background())
		c.announceLocked()
	}
}

// lost marks the sequencer as unreachable. It is called when the periodic check of the auth version
// gets no response.
func (c *contact) lost() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reachable.Err() == nil {
		c.cancel()
		c.announceLocked()
	}
}

func (c *contact) announceLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Isolated reports whether authentication is enabled and this member cannot reach the sequencer to
// confirm that its users and roles are current. The returned channel is closed when the result
// changes.
func (s *Service) Isolated() (isolated bool, changed <-chan struct{}) {
	c := s.contact
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachable.Err() != nil, c.changed
}

// whileReachable returns a context that is canceled when the sequencer becomes unreachable. If the
// sequencer is unreachable now, the context is already canceled.
func (c *contact) whileReachable() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachable
}

// lagging reports whether this member's users and roles are stale: the sequencer is reachable, but
// has not confirmed them for longer than maxRulesAge.
func (c *contact) lagging(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now.Sub(c.confirmed) > maxRulesAge && c.reachable.Err() == nil
}
