package memlimit

import (
	"context"
	"sync/atomic"

	"google.golang.org/protobuf/proto"
)

// Size measures the data that has been read so far to build a response.
type Size struct {
	// Sent is the total length of the keys and values in the response. Kept is the memory that they
	// occupy until the response is sent.
	Sent, Kept int64
	// Skipped is the size in bytes of the data that was read only to be filtered or compared, and
	// is not part of the response.
	Skipped int64
}

const (
	// perValue is the memory overhead of each key-value pair, in addition to its key and value
	// bytes.
	perValue = 192
	// Shared is a threshold in bytes for the values in a range response. The encoded response
	// references values of at least this length, and copies shorter ones.
	Shared = 1 << 10
)

// Taker reserves memory for the data that is read to build a response. A negative size releases the
// memory of discarded data. If Take returns an error, the caller must stop reading. Take is safe
// for concurrent use.
type Taker interface{ Take(s Size) error }

// Key is the context key of the Taker.
type Key struct{}

// With returns a context whose responses reserve their memory from t.
func With(ctx context.Context, t Taker) context.Context { return context.WithValue(ctx, Key{}, t) }

// Of returns the Taker of a context, or nil.
func Of(ctx context.Context) Taker {
	t, _ := ctx.Value(Key{}).(Taker)
	return t
}

// Limit is a Taker that limits the size of a response. Its Take method returns Err once the keys
// and values exceed Bytes. Zero means no limit.
type Limit struct {
	Bytes int64
	Err   error
	// Next, if not nil, is the next Taker in the chain. Take forwards each call to it, unless the
	// call exceeds the limit.
	Next Taker
	sent atomic.Int64
}

// Reset sets the counted size back to zero, so that the Limit can be reused when the request is
// retried.
func (l *Limit) Reset() { l.sent.Store(0) }

// Take implements Taker.
func (l *Limit) Take(s Size) error {
	switch {
	case l.Bytes > 0 && l.sent.Add(s.Sent) > l.Bytes:
		return l.Err
	case l.Next != nil:
		return l.Next.Take(s)
	}
	return nil
}

// Admitter starts admission control for a request that another member has forwarded. size is the
// request's size in bytes.
type Admitter func(req proto.Message, size int) Admitted

// Admitted is the admission state of a request that another member has forwarded. If its Take
// method returns an error, the current attempt must stop. Done then says whether to wait and retry.
type Admitted interface {
	Taker
	// Done ends an attempt to run the request. If it returns true, the caller must:
	//  1. call Await;
	//  2. run the request again, if Await succeeded;
	//  3. call Done again, whether or not Await succeeded.
	Done(err error) (again bool)
	Await(ctx context.Context) error
}

// Temporary returns a context for reading data that may later be discarded. Calling discard
// releases all memory that was reserved through that context.
func Temporary(ctx context.Context) (_ context.Context, discard func()) {
	parent := Of(ctx)
	if parent == nil {
		return ctx, func() {}
	}
	t := &temporary{parent: parent}
	return With(ctx, t), t.discard
}

// temporary is a Taker that remembers how much it has taken from its parent.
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
	if s := (Size{Sent: -t.sent.Swap(0), Kept: -t.kept.Swap(0)}); s != (Size{}) {
		// Ignore the error: a negative size only releases memory.
		_ = t.parent.Take(s)
	}
}

// Step is the granularity, in bytes, in which a response reserves memory while its keys are read. A
// smaller response reserves no memory.
const Step = 64 << 10

// Reading counts the keys and values that are read for a response, and reserves memory for them.
type Reading struct {
	// taken counts the data for which memory is reserved, and new the data that was read since.
	taken temporary
	new   Size
}

// Read returns a Reading, which reserves memory for the keys and values of a response, or of a part
// of one. The memory comes from the Taker stored in ctx.
func Read(ctx context.Context) Reading { return Reading{taken: temporary{parent: Of(ctx)}} }

// Add counts a key and a value of the given lengths toward a range response. If it returns an
// error, the caller must stop reading.
func (r *Reading) Add(key, value int) error {
	n := int64(key + value)
	r.new.Sent += n
	r.new.Kept += n + perValue
	if value < Shared {
		r.new.Kept += n
	}
	return r.report()
}

// Skip counts a key that was read but is not part of the response. If it returns an error, the
// caller must stop reading.
func (r *Reading) Skip(key, value int) error {
	r.new.Skipped += int64(key + value + perValue)
	return r.report()
}

// report reserves memory for the data that was read since the last reservation, once that data
// amounts to Step bytes.
func (r *Reading) report() error {
	if r.taken.parent == nil || r.new.Kept+r.new.Skipped < Step {
		return nil
	}
	more := r.new
	r.new = Size{}
	return r.taken.Take(more)
}

// AddCopied is like Add, for responses other than range responses. A range response references
// large values when it is encoded, but other responses copy them. So AddCopied counts the memory of
// a large value twice.
func (r *Reading) AddCopied(key, value int) error {
	if value >= Shared {
		r.new.Kept += int64(key + value)
	}
	return r.Add(key, value)
}

// GiveUp releases the reserved memory. Call it after discarding the data that was read.
func (r *Reading) GiveUp() { r.taken.discard() }
