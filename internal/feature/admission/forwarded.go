package admission

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/room"
)

// Owner returns the function that admits the tenant's requests which other members forward to a
// shard's owner on this host. It returns nil if t is nil.
//
// A gateway cannot see the keys that the owner reads only to filter or compare them. So the owner
// acquires a concurrency slot (Turn) for that work itself. The owner's host also protects small
// forwarded requests from busy tenants.
func (t *Tenant) Owner() room.Admitter {
	if t == nil {
		return nil
	}
	return func(m proto.Message, size int) room.Admitted {
		f := &forwarded{write: mayWrite(m)}
		f.flight.begin(t, size < LargeMessage)
		f.reading = reading{flight: &f.flight, stage: ForwardedRead, cost: 1}
		if f.write {
			f.stage = ForwardedWrite
		}
		return f
	}
}

// forwarded is the admission state of a request that another member has forwarded. It implements
// room.Admitted.
type forwarded struct {
	reading
	flight flight
	write  bool
}

func (f *forwarded) Done(err error) (again bool) {
	if errors.Is(err, errNoTurn) {
		return true
	}
	f.end().Release()
	f.flight.end(f.write, err == nil)
	return false
}

func (f *forwarded) Await(ctx context.Context) error {
	f.mu.Lock()
	turn := f.turn
	f.hasTurn = true
	f.mu.Unlock()
	if turn != nil { // another part of the attempt was luckier
		return nil
	}
	turn, err := f.flight.tenant.Await(ctx, f.stage, 1)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.turn = turn
	return err
}
