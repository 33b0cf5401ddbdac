package auth

import (
	"context"
	"errors"
	"runtime"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/passwords"
	"github.com/kvd-io/kvd/placement/authstate"
)

// maxPendingHashes limits the number of password hashes that are running or queued.
const maxPendingHashes = 256

// hasher computes bcrypt hashes. Hashing is deliberately expensive, so the hasher limits how many
// CPU cores it uses. Requests that need no hash never wait for the hasher.
type hasher struct {
	cost int
	// slots and waiting are semaphores. slots limits the hash computations that run at once.
	// waiting limits those that are running or queued.
	slots, waiting chan struct{}
	// decoy is a dummy hash. The password of an unknown user is compared with it, so that the
	// response time does not reveal whether a user exists.
	decoy []byte
}

func newHasher(cost int) (*hasher, error) {
	decoy, known := decoys.Load(cost)
	if !known {
		made, err := bcrypt.GenerateFromPassword([]byte("decoy"), cost)
		if err != nil {
			return nil, err
		}
		decoy, _ = decoys.LoadOrStore(cost, made)
	}
	return &hasher{cost: cost, slots: make(chan struct{}, cap(cores)), waiting: make(chan struct{}, maxPendingHashes), decoy: decoy.([]byte)}, nil
}

// All tenants in a process share these variables.
//
// decoys caches, for each bcrypt cost, the dummy hash that unknown users' passwords are compared
// with.
//
// cores is a semaphore that limits the CPU cores used for hashing. Each tenant has its own limit on
// concurrent hashes, which a request must pass before it waits for a core. One tenant's backlog
// therefore cannot queue ahead of other tenants.
var (
	decoys sync.Map
	cores  = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
)

// turn runs f, which computes a password hash, once both this hasher's concurrency limit and the
// process-wide CPU limit allow it. It fails immediately if too many hashes are already queued.
//
// f can call yield to queue for a core again behind the other tenants. It must return if yield
// fails.
func (h *hasher) turn(ctx context.Context, f func(yield func() error) error) error {
	select {
	case h.waiting <- struct{}{}:
		defer func() { <-h.waiting }()
	default:
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	if err := acquire(ctx, h.slots); err != nil {
		return err
	}
	defer func() { <-h.slots }()
	lost := acquire(ctx, cores)
	if lost != nil {
		return lost
	}
	defer func() {
		if lost == nil {
			<-cores
		}
	}()
	return f(func() error {
		<-cores
		lost = acquire(ctx, cores)
		return lost
	})
}

func acquire(ctx context.Context, semaphore chan struct{}) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case semaphore <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// hash returns the hash of a password.
func (h *hasher) hash(ctx context.Context, password string) (hash []byte, err error) {
	err = h.turn(ctx, func(func() error) (err error) {
		hash, err = bcrypt.GenerateFromPassword([]byte(password), h.cost)
		return err
	})
	if errors.Is(err, bcrypt.ErrPasswordTooLong) {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return hash, err
}

// matches reports whether a password matches a hash. A nil hash matches nothing. An imported hash
// may cost more than this member's own, but it never holds a core for longer at a time.
func (h *hasher) matches(ctx context.Context, hash []byte, password string) (ok bool, err error) {
	compared := hash
	if hash == nil {
		compared = h.decoy
	}
	err = h.turn(ctx, func(yield func() error) (err error) {
		ok, err = passwords.Matches(compared, password, h.cost, yield)
		return err
	})
	return ok && hash != nil, err
}

// passwordHash returns nil if the user does not exist, or has no password that can be checked.
func (s *Service) passwordHash(state *authstate.State, name string) []byte {
	u := state.User(name)
	if u == nil || u.NoPassword || len(u.PasswordHash) == 0 {
		return nil
	}
	if cost, limit := passwords.HashCost(u.PasswordHash), passwords.MaxHashCost(s.hasher.cost); cost > limit {
		s.log.Warn("rejected a login, because the user's password hash takes too long to check: set the password again",
			zap.String("user", name), zap.Int("bcrypt-cost", cost), zap.Int("max-bcrypt-cost", limit))
		return nil
	}
	return u.PasswordHash
}
