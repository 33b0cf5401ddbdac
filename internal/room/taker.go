package room

import (
	"context"
	"sync/atomic"

	"google.golang.org/protobuf/proto"
)

// Size is how much of a response has been read.
type Size struct {
	// Sent is the bytes of keys and values, and Kept the memory that they take until they are sent.
	Sent, Kept int64
	// Skipped is the work for keys that were read only to be filtered or compared, in bytes.
	Skipped int64
}

const (
	// perValue is the memory that a value takes besides its bytes.
	perValue = 192
	// Shared is the length from which a value is not copied when a range response is encoded.
	Shared = 1 << 10
)

// Add counts a key with its value.
func (s *Size) Add(key, value int) {
	n := int64(key + value)
	s.Sent += n
	s.Kept += n + perValue
	if value < Shared {
		s.Kept += n
	}
}

// Less returns the size that cancels s.
func (s Size) Less() Size { return Size{Sent: -s.Sent, Kept: -s.Kept} }

// Taker reserves memory for what has been read of a response. A negative size reports what was
// discarded. An error ends the reading. Take is safe for concurrent use.
type Taker interface{ Take(s Size) error }

type contextKey struct{}

// Key is the context key of the Taker.
var Key any = contextKey{}

// With returns a context whose responses reserve their memory from t.
func With(ctx context.Context, t Taker) context.Context { return context.WithValue(ctx, Key, t) }

// Of returns the Taker of a context, or nil.
func Of(ctx context.Context) Taker {
	t, _ := ctx.Value(Key).(Taker)
	return t
}

// Limit is a Taker that ends a response with Err once its keys and values exceed Bytes.
type Limit struct {
	Bytes int64
	Err   error
	// Next, unless nil, also takes every size that is within the limit.
	Next Taker
	sent atomic.Int64
}

// Reset prepares for another attempt.
func (l *Limit) Reset() { l.sent.Store(0) }

// Take implements Taker.
func (l *Limit) Take(s Size) error {
	switch {
	case l.sent.Add(s.Sent) > l.Bytes:
		return l.Err
	case l.Next != nil:
		return l.Next.Take(s)
	}
	return nil
}

// Admitter begins the admission of a request of size bytes that another member has forwarded.
type Admitter func(req proto.Message, size int) Admitted

// Admitted is a forwarded request. Its Take ends an attempt that has to wait.
type Admitted interface {
	Taker
	// Done ends an attempt. If it returns true, the caller must call Await, run the request again
	// if that succeeds, and call Done again in either case.
	Done(err error) (again bool)
	Await(ctx context.Context) error
}

// Temporary returns a context for reading data that may be discarded, and a function that reports
// all of that data as discarded.
func Temporary(ctx context.Context) (_ context.Context, discard func()) {
	parent := Of(ctx)
	if parent == nil {
		return ctx, func() {}
	}
	t := &temporary{parent: parent}
	return With(ctx, t), t.discard
}

type temporary struct {
	parent     Taker
	sent, kept atomic.Int64
}

func (t *temporary) Take(s Size) error {
	t.sent.Add(s.Sent)
	t.kept.Add(s.Kept)
	return t.parent.Take(s)
}

func (t *temporary) discard() {
	if s := (Size{Sent: t.sent.Swap(0), Kept: t.kept.Swap(0)}); s != (Size{}) {
		// Giving memory back cannot fail in a way that matters.
		_ = t.parent.Take(s.Less())
	}
}
