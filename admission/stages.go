package admission

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Stage is a point at which a request can wait or be rejected.
type Stage uint8

// The stages, in the order in which a request passes them.
const (
	// ClientMemory is the stage that counts connections, calls, watches and leases against a
	// tenant's memory budget. It never waits, and rejects whatever does not fit.
	ClientMemory Stage = iota
	// RequestMemory is the stage at which a request waits for the memory that it needs while it is
	// received and executed.
	RequestMemory
	// UnreadResponses is the stage that delays all calls while responses that clients have not read
	// yet exceed the memory budget. That can happen because some responses, such as those of
	// completed writes, cannot be rejected.
	UnreadResponses
	// RateLimit is the admission stage at which key and lease requests wait for the rate limits.
	// Traffic is the stage at which all other calls wait for their tenant's limit on bytes per
	// second.
	RateLimit
	Traffic
	// ResponseMemory is the stage at which a request waits for the memory to build and send its
	// response.
	ResponseMemory

	// The following stages limit concurrency. A request holds a slot (Turn) in at most one of them
	// at a time.

	// Concurrency is the stage at which small requests wait if their tenant has many requests in
	// flight.
	Concurrency
	LargeWrite
	LargeRead
	// JSONRead replaces LargeRead for the JSON gateway. Its turn lasts until the response begins.
	// That includes encoding, which cannot yield the CPU. Only ranges are encoded as they are sent.
	JSONRead
	// ForwardedRead and ForwardedWrite limit concurrency on a shard's owner, for forwarded requests
	// that read a lot of data. They have separate queues from LargeRead and LargeWrite, because the
	// forwarding member may hold a LargeRead or LargeWrite slot while it waits for the owner. With
	// shared queues, two hosts could each wait for the other's slots and deadlock.
	ForwardedRead
	ForwardedWrite
	// StreamRead is the stage at which a stream that has just sent a large chunk of keys or past
	// events waits before it reads the next chunk.
	StreamRead
	// Scan is the stage that limits concurrent calls which read or rewrite all keys or leases.
	Scan
	// Snapshot limits a tenant's clients to saving one snapshot at a time on each member, because a
	// snapshot file is as large as the tenant's data. AdminSnapshot is a separate limit of one
	// snapshot for administrators.
	Snapshot
	AdminSnapshot

	stageCount
)

// maxWait is how long a request may be queued at an admission Stage that has a timeout. A client
// that holds memory by not reading its responses is disconnected sooner than this.
const maxWait = 40 * time.Second

const (
	memoryAdvice = "the tenant has used up its share of this member's memory: use fewer concurrent requests"
	busyAdvice   = "this member is busy, and the tenant has exceeded its fair share: use fewer concurrent requests, or add CPU"
)

// stages describes each Stage.
var stages = [stageCount]struct {
	// reason is the label of this admission stage in the statistics of waits and rejections that
	// operators see.
	reason string
	// advice is the explanation that a client gets if its request times out (maxWait) at this
	// admission stage. If advice is empty, that timeout does not apply.
	advice string
	// exemptsAdministrators lets the host cluster's administrators skip this admission stage, so
	// that they can still repair or back up a tenant. exemptsDeletions lets deletions skip the
	// stage, because they free space.
	exemptsAdministrators, exemptsDeletions bool
}{
	ClientMemory:    {reason: "client-memory", exemptsAdministrators: true},
	RequestMemory:   {reason: "request-memory", advice: memoryAdvice},
	UnreadResponses: {reason: "response-memory", advice: memoryAdvice, exemptsAdministrators: true},
	RateLimit:       {reason: "rate-limit", exemptsDeletions: true},
	Traffic:         {reason: "rate-limit", exemptsAdministrators: true},
	ResponseMemory:  {reason: "response-memory", advice: memoryAdvice},
	Concurrency:     {reason: "concurrency", advice: busyAdvice, exemptsDeletions: true},
	LargeWrite:      {reason: "large-write", advice: busyAdvice},
	LargeRead:       {reason: "large-read", advice: busyAdvice},
	JSONRead:        {reason: "large-read", advice: busyAdvice},
	ForwardedRead:   {reason: "large-read", advice: busyAdvice},
	ForwardedWrite:  {reason: "large-write", advice: busyAdvice},
	StreamRead:      {reason: "stream", exemptsAdministrators: true},
	Scan:            {reason: "scan", exemptsAdministrators: true},
	Snapshot:        {reason: "snapshot"},
	AdminSnapshot:   {reason: "snapshot"},
}

// Exempt reports whether a request skips this step of admission control. Some steps exempt
// administrators, and some exempt deletions. req may be nil.
func (s Stage) Exempt(ctx context.Context, req any) bool {
	return (stages[s].exemptsAdministrators && reqctx.IsAdministrator(ctx)) || (stages[s].exemptsDeletions && freesSpace(req))
}

// counters holds a tenant's statistics for one admission Stage: the number of waits, their total
// duration, and the number of rejected requests.
type counters struct{ waits, nanoseconds, rejections atomic.Uint64 }

// wait runs the blocking function block, and applies the timeout of the admission stage s to it. It
// records the wait in the tenant's statistics. If block fails, wait returns the error to send to
// the client. t may be nil.
func (t *Tenant) wait(ctx context.Context, s Stage, block func(context.Context) error) error {
	waiting := ctx
	if stages[s].advice != "" {
		var cancel func()
		waiting, cancel = context.WithTimeout(ctx, maxWait)
		defer cancel()
	}
	defer t.countWait(s, time.Now())()
	return t.clientError(ctx, s, block(waiting))
}

// countWait counts a wait as soon as it begins, so that operators also see waits that never end.
// The returned function records the wait's duration.
func (t *Tenant) countWait(s Stage, since time.Time) (end func()) {
	if t == nil {
		return func() {}
	}
	t.counts[s].waits.Add(1)
	return func() { t.counts[s].nanoseconds.Add(uint64(time.Since(since))) }
}

// Rejected counts a request that a stage has rejected. t may be nil.
func (t *Tenant) Rejected(s Stage) {
	if t != nil {
		t.counts[s].rejections.Add(1)
	}
}

// clientError converts the error of the admission stage s to the error for the client. If the
// request hit a rate limit or timed out in a queue, clientError also counts it as rejected.
func (t *Tenant) clientError(ctx context.Context, s Stage, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	advice := stages[s].advice
	if exceeded, ok := errors.AsType[*limit.Exceeded](err); ok {
		advice = exceeded.Error()
	} else if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	t.Rejected(s)
	return WithAdvice(rpctypes.ErrGRPCRequestTooManyRequests, advice)
}

// Report adds the tenant's waits and rejections to a report.
func (t *Tenant) Report(r *kvdpb.SeatReport) {
	memory := t.Control.Memory
	// Read the numbers of memory rejections and of disconnected clients from the tenant's memory
	// budget. The tenant's own counters would miss those that other packages cause.
	Count(r, stages[ClientMemory].reason, 0, 0, memory.Sessions.Rejected())
	for s := range stageCount {
		n := &t.counts[s]
		Count(r, stages[s].reason, n.waits.Load(), time.Duration(n.nanoseconds.Load()), n.rejections.Load())
	}
	Count(r, "event-memory", memory.EventWaits.Load(), 0, 0)
	Count(r, "slow-client", 0, 0, memory.Events.Rejected()+memory.Requests.Stats().Aborted+t.Control.Responses.Stats().Aborted)
}

// Count adds waits and rejections for one reason to a report.
func Count(r *kvdpb.SeatReport, reason string, waits uint64, waited time.Duration, rejections uint64) {
	if waits+rejections == 0 {
		return
	}
	i := slices.IndexFunc(r.Admission, func(n *kvdpb.AdmissionCount) bool { return n.Reason == reason })
	if i < 0 {
		i, r.Admission = len(r.Admission), append(r.Admission, &kvdpb.AdmissionCount{Reason: reason})
	}
	n := r.Admission[i]
	n.Waits, n.WaitSeconds, n.Rejections = n.Waits+waits, n.WaitSeconds+waited.Seconds(), n.Rejections+rejections
}
