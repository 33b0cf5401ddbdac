package auth

import (
	"context"
	"errors"
	"runtime"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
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
func (h *hasher) turn(ctx context.Context, f func()) error {
	select {
	case h.waiting <- struct{}{}:
		defer func() { <-h.waiting }()
	default:
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	for _, line := range []chan struct{}{h.slots, cores} {
		select {
		case line <- struct{}{}:
			defer func() { <-line }()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	f()
	return nil
}

// hash returns the hash of a password.
func (h *hasher) hash(ctx context.Context, password string) (hash []byte, err error) {
	if terr := h.turn(ctx, func() { hash, err = bcrypt.GenerateFromPassword([]byte(password), h.cost) }); terr != nil {
		return nil, terr
	}
	if errors.Is(err, bcrypt.ErrPasswordTooLong) {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return hash, err
}

// matches reports whether a password matches a hash. A nil hash matches nothing.
func (h *hasher) matches(ctx context.Context, hash []byte, password string) (ok bool, err error) {
	compared := hash
	if hash == nil {
		compared = h.decoy
	}
	err = h.turn(ctx, func() { ok = bcrypt.CompareHashAndPassword(compared, []byte(password)) == nil })
	return ok && hash != nil, err
}
