package api

import (
	"context"
	"math"
)

// Guard rejects requests while an alarm is active or disk space is short. It is called for every
// write, so it must not block in a healthy cluster.
type Guard interface {
	// Change admits a request that changes data or history. It returns etcd's ErrCorrupt while the
	// alarm CORRUPT is active.
	Change() error
	// Grow admits a request that stores about the given number of bytes. It returns etcd's
	// ErrNoSpace if there is no space.
	Grow(ctx context.Context, bytes int) error
	// Cleared is called after a client has disarmed an alarm, before the response is sent.
	Cleared()
	// Quota returns the maximum size of the store in bytes.
	Quota() int64
}

// noGuard is the default Guard, which admits everything.
type noGuard struct{}

func (noGuard) Change() error                   { return nil }
func (noGuard) Grow(context.Context, int) error { return nil }
func (noGuard) Cleared()                        {}
func (noGuard) Quota() int64                    { return math.MaxInt64 }
