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

// maxPasswords bounds the hashes that are computed or waited for.
const maxPasswords = 256

// hasher computes bcrypt hashes. They are deliberately expensive, so it limits how many cores they
// use, and other requests never wait for them.
type hasher struct {
	cost int
	// turns and waiting are semaphores for running and for admitted computations.
	turns, waiting chan struct{}
	// decoy is compared for an unknown user, so that the response time does not reveal that.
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
	return &hasher{cost: cost, turns: make(chan struct{}, cap(cores)), waiting: make(chan struct{}, maxPasswords), decoy: decoy.([]byte)}, nil
}

// The clusters of a process share the decoy of each cost and the cores that hash. Each cluster
// competes for the cores only with its own turns, so none queues behind another's backlog.
var (
	decoys sync.Map
	cores  = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
)

// turn waits for a turn, and runs f in it.
func (h *hasher) turn(ctx context.Context, f func()) error {
	select {
	case h.waiting <- struct{}{}:
		defer func() { <-h.waiting }()
	default:
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	for _, line := range []chan struct{}{h.turns, cores} {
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

// fits reports whether a password matches a hash. A nil hash matches nothing.
func (h *hasher) fits(ctx context.Context, hash []byte, password string) (ok bool, err error) {
	compared := hash
	if hash == nil {
		compared = h.decoy
	}
	err = h.turn(ctx, func() { ok = bcrypt.CompareHashAndPassword(compared, []byte(password)) == nil })
	return ok && hash != nil, err
}
