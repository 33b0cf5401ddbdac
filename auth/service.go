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

	"github.com/kvd-io/kvd/internal/backoff"
	"github.com/kvd-io/kvd/internal/noquorum"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

const (
	// maxRulesAge is how long a member that reaches the sequencer may serve serializable reads and
	// watches with rules that the sequencer has not confirmed.
	maxRulesAge = 3 * time.Second
	// confirmInterval is how often the rules are confirmed while auth is on.
	confirmInterval = time.Second
	// sweepEvery is how often expired tokens are dropped.
	sweepEvery = time.Minute
	// recheckFirst and recheckMax bound how long a request waits for newer rules before it is
	// checked again.
	recheckFirst = time.Millisecond
	recheckMax   = 50 * time.Millisecond
	// authOffTimeout limits a confirmation while auth is off locally. A member that cannot reach
	// the sequencer then serves the request.
	authOffTimeout = 500 * time.Millisecond
)

// Placement is the part of placement.Node that a Service uses.
type Placement interface {
	// Auth is the state as this member has applied it.
	Auth() *authstate.State
	// Current queries the sequencer. The returned stamp has the current auth version.
	Current(ctx context.Context) (ownership.Grant, error)
	// Barrier returns once every change that had finished is applied here.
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
	// BcryptCost is --bcrypt-cost: 10 if zero.
	BcryptCost int
	// If ClientCertAuth is set, a request without a token is authenticated by the common name of
	// the client certificate.
	ClientCertAuth bool
	// RequestTimeout limits how long a request is rechecked.
	RequestTimeout time.Duration
	Logger         *zap.Logger
	// Now is the clock for tokens and confirmations. The default is time.Now.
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

// Service checks the requests of one member. It is safe for concurrent use.
type Service struct {
	cfg    Config
	log    *zap.Logger
	tokens tokens
	hasher *hasher
	// contact is kept up to date only while auth is on.
	contact *contact
	// known caches the rules of the last state that was read.
	known atomic.Pointer[Rules]
	// keys lists the keys of a lease. It is nil until SetLeaseKeys is called.
	keys atomic.Pointer[LeaseKeys]

	mu struct {
		sync.Mutex
		// changed is closed and replaced when there may be newer rules.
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
	// Use compare-and-swap, so that a slower goroutine cannot restore older rules, which would have
	// to be rebuilt.
	s.known.CompareAndSwap(r, next)
	return next
}

// Changed notifies the service that there may be newer rules.
func (s *Service) Changed() {
	on := !s.Off()
	s.mu.Lock()
	defer s.mu.Unlock()
	if on && !s.mu.on {
		// The member has just learned that auth is on, which counts as a confirmation.
		s.contact.responded(s.cfg.Now(), true)
	}
	s.mu.on = on
	close(s.mu.changed)
	s.mu.changed = make(chan struct{})
}

// News returns a channel that is closed when there may be newer rules. Call it before Rules, so
// that no change is missed.
func (s *Service) News() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.changed
}

// Check returns etcd's error if the caller lacks a permission.
type Check func(c *Caller) error

// Run authorizes a client's request with check and executes it with do. do must pass its context
// on, because the shard compares the auth version in it. If do returns ownership.ErrOldAuth, the
// request is checked and executed again.
func (s *Service) Run(ctx context.Context, check Check, do func(ctx context.Context) error) error {
	return s.authorizeAndRun(ctx, check, do, false)
}

// RunConfirmed is Run for requests that never reach a shard. It compares the auth version with the
// sequencer's before it calls do.
func (s *Service) RunConfirmed(ctx context.Context, check Check, do func(ctx context.Context) error) error {
	return s.authorizeAndRun(ctx, check, do, true)
}

func (s *Service) authorizeAndRun(ctx context.Context, check Check, do func(ctx context.Context) error, confirm bool) error {
	until := s.cfg.Now().Add(s.cfg.RequestTimeout)
	delay := backoff.New(recheckFirst, recheckMax)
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

// permit checks a request against rules and returns its user.
func (s *Service) permit(ctx context.Context, rules *Rules, check Check) (user string, err error) {
	if rules.Version() == 0 {
		return "", nil
	}
	c, err := s.caller(ctx, rules)
	if err != nil {
		return "", err
	}
	return c.name, check(c)
}

// await waits for newer rules, for at most wait.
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

// confirm reports whether rules are current. If the sequencer is unreachable, it assumes that they
// are if auth is off locally, or if the request may be served without quorum.
func (s *Service) confirm(ctx context.Context, rules *Rules) (current bool, err error) {
	timeout := s.cfg.RequestTimeout
	if rules.Version() == 0 {
		timeout = authOffTimeout
	}
	wait, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reachable := context.Background()
	if noquorum.Allowed(ctx) {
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
	current = g.Stamp.AuthVersion == rules.Version()
	s.contact.responded(asked, current)
	return current, nil
}

// Fresh returns an error if auth is on and this member's rules lag behind those of the sequencer.
// Serializable reads and watches must then be rejected. It returns nil while the sequencer is
// unreachable.
func (s *Service) Fresh() error {
	if !s.Off() && s.contact.lagging(s.cfg.Now()) {
		return rpctypes.ErrGRPCNoLeader
	}
	return nil
}

// run confirms the rules periodically while auth is on, and drops expired tokens.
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

// Stats holds the service's metrics.
type Stats struct {
	// Revision is the auth revision that this member has applied.
	Revision uint64
	Enabled  bool
}

// Stats returns the current metrics.
func (s *Service) Stats() Stats {
	state := s.cfg.Placement.Auth()
	return Stats{Revision: state.Revision(), Enabled: state.Enabled()}
}
