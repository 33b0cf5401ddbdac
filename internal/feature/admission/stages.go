package admission

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/api/limit"
	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/remote"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Stage is a point at which a request can wait or be rejected.
type Stage uint8

// The stages, in the order in which a request passes them.
const (
	// ClientMemory charges connections, calls, watches and leases. It rejects, and never waits.
	ClientMemory Stage = iota
	// RequestMemory holds a request while it is received and executed.
	RequestMemory
	// UnreadResponses delays all calls while responses that could not be rejected exceed the
	// budget.
	UnreadResponses
	// RateLimit applies the rate limits to requests for keys and leases, and Traffic applies a
	// tenant's traffic limit to other calls.
	RateLimit
	Traffic
	// ResponseMemory holds a response while it is built and sent.
	ResponseMemory

	// A request holds a turn of at most one of the following stages.

	// Concurrency is for the small requests of a tenant that has many in flight.
	Concurrency
	LargeWrite
	LargeRead
	// ForwardedRead and ForwardedWrite are requests that read much on a shard's owner. The gateway
	// may hold a turn meanwhile, so two hosts could deadlock if both used the same stage.
	ForwardedRead
	ForwardedWrite
	// StreamMessage is a large message of a watch, a range stream or a snapshot.
	StreamMessage
	// StreamRead is the reading of a stream's next chunk of keys or past events, after a large one.
	StreamRead
	// Scan is a call that reads or rewrites all of the tenant's data.
	Scan
	// A snapshot file is as large as the tenant's data, so each member keeps at most one for the
	// tenant's clients and one for administrators.
	Snapshot
	AdminSnapshot

	stageCount
)

// maxWait is how long a request waits at a stage that has a timeout. Clients that hold memory
// without reading are disconnected earlier.
const maxWait = 40 * time.Second

const (
	memoryAdvice = "the tenant has used up its share of this member's memory: use fewer concurrent requests"
	busyAdvice   = "this member is busy, and the tenant has exceeded its fair share: use fewer concurrent requests, or add CPU"
)

// stages describes each Stage.
var stages = [stageCount]struct {
	// reason is the name under which operators see the stage's waits and rejections.
	reason string
	// advice is the error detail of a request that has waited for maxWait. A stage without advice
	// has no such timeout.
	advice string
	// Administrators of the host cluster are exempt where they could otherwise not repair or back
	// up a tenant. Deletions are exempt because they free space.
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
	ForwardedRead:   {reason: "large-read", advice: busyAdvice},
	ForwardedWrite:  {reason: "large-write", advice: busyAdvice},
	StreamMessage:   {reason: "stream", exemptsAdministrators: true},
	StreamRead:      {reason: "stream", exemptsAdministrators: true},
	Scan:            {reason: "scan", exemptsAdministrators: true},
	Snapshot:        {reason: "snapshot"},
	AdminSnapshot:   {reason: "snapshot"},
}

// Exempt reports whether a request skips the stage. req may be nil.
func (s Stage) Exempt(ctx context.Context, req any) bool {
	return (stages[s].exemptsAdministrators && remote.IsAdministrator(ctx)) || (stages[s].exemptsDeletions && freesSpace(req))
}

// counters count what has happened to a tenant's requests at one stage.
type counters struct{ waits, nanoseconds, rejections atomic.Uint64 }

// wait calls block, which blocks at a stage, with the stage's timeout. It counts the wait, and
// returns the error for the client. t may be nil.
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

// countWait counts a wait at once, so that operators see those that never end. The result adds its
// duration.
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

// clientError converts the result of a stage to the error for the client, and counts rejections.
func (t *Tenant) clientError(ctx context.Context, s Stage, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	if exceeded, ok := errors.AsType[*limit.Exceeded](err); ok {
		t.Rejected(s)
		return feature.WithAdvice(rpctypes.ErrGRPCRequestTooManyRequests, exceeded.Error())
	}
	if errors.Is(err, context.DeadlineExceeded) {
		t.Rejected(s)
		return feature.WithAdvice(rpctypes.ErrGRPCRequestTooManyRequests, stages[s].advice)
	}
	return err
}

// Report adds the tenant's waits and rejections to a report.
func (t *Tenant) Report(r *kvdpb.SeatReport) {
	memory := t.Control.Memory
	// Package room counts what it rejects for other packages, and the clients that it disconnects.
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
