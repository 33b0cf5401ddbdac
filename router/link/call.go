package link

import (
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/shard"
)

// Result is a shard's response. A local owner fills Msg with the response message, whose header has
// the revision. A remote owner fills Body with the encoded message, without a header. Both are
// empty if the request only asked the owner to confirm that all writes up to a revision are
// applied.
type Result struct {
	Msg        proto.Message
	Body       mem.BufferSlice
	Revision   int64
	Applied    uint64
	Generation uint64
}

// Call receives the result of one attempt of a request. Exactly one goroutine delivers that result.
// For a local attempt, the replica that accepted the request delivers it. For a remote attempt, the
// goroutine that removes the call from [Link]'s table of pending calls delivers it.
type Call struct {
	// Done receives one value once the result (Res or Err) is set.
	Done chan struct{}
	Res  Result
	Err  error
	// Notify, if set, is called instead. It must not block.
	Notify func()
	// Partial, if set, receives the results of a query for resolved revisions as they arrive.
	Partial func([]Resolved)

	// OnDone is the method value c.finishLocal, created once to save an allocation per request.
	OnDone func(*shard.Reply, error)
	bytes  int

	// shards and once are set by DependOn. one is the storage for a single shard.
	shards []uint64
	one    [1]uint64
	once   bool
}

// DependOn records, for [Link.Abandon], the shards that the peer must own in order to serve the
// next request. once means that the request must not be repeated if its outcome is unknown.
func (c *Call) DependOn(once bool, shards ...uint64) {
	c.once, c.shards = once, append(c.one[:0], shards...)
}

// NewCall returns a call, which can be reused once its result was received.
func NewCall() *Call {
	c := &Call{Done: make(chan struct{}, 1)}
	c.OnDone = c.finishLocal
	return c
}

func (c *Call) finishLocal(rep *shard.Reply, err error) {
	if err == nil {
		c.Res = Result{Msg: Response(rep), Revision: rep.Revision, Applied: rep.Applied, Generation: rep.Generation}
	}
	c.finish(err)
}

func (c *Call) finish(err error) {
	c.Err = err
	if c.Notify != nil {
		c.Notify()
		return
	}
	c.Done <- struct{}{}
}
