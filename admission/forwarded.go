package admission

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
)

// Owner returns the admission function for requests of this tenant that other members forward to a
// shard's owner on this host. It returns nil if t is nil.
//
// The forwarding member cannot account for keys that the owner reads only to filter or compare
// them, because those keys are not in the response. So the owner acquires a concurrency slot (Turn)
// for that work itself. The owner's host also throttles busy tenants in favor of small forwarded
// requests.
func (t *Tenant) Owner() memlimit.Admitter {
	if t == nil {
		return nil
	}
	return func(m proto.Message, size int) memlimit.Admitted {
		f := &forwarded{}
		f.flight.begin(t, m, size)
		f.reading = reading{flight: &f.flight, stage: ForwardedRead, cost: 1}
		if mayWrite(m) {
			f.stage = ForwardedWrite
		}
		return f
	}
}

// forwarded is the admission state of a request that another member has forwarded. It implements
// memlimit.Admitted.
type forwarded struct {
	reading
	flight flight
}

func (f *forwarded) Done(err error) (again bool) {
	if errors.Is(err, errNoTurn) {
		return true
	}
	f.end().Release()
	f.flight.end(err == nil)
	return false
}

func (f *forwarded) Await(ctx context.Context) (err error) {
	// Once hasTurn is set, the reads that are still running leave f.turn alone.
	f.mu.Lock()
	f.hasTurn = true
	f.mu.Unlock()
	if f.turn == nil { // otherwise another part of the attempt has acquired a slot
		f.turn, err = f.flight.tenant.Await(ctx, f.stage, f.cost)
	}
	return err
}
