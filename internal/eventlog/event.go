package eventlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// MaxListed is the highest limit of a request. Such a response fits into one gRPC message.
const MaxListed = 2000

func compare(a, b *kvdpb.ClusterEvent) int {
	return cmp.Or(cmp.Compare(a.UnixMicros, b.UnixMicros), cmp.Compare(a.Id, b.Id))
}

// Select returns the newest distinct events that match a request. It overwrites the slice.
func Select(events []*kvdpb.ClusterEvent, req *kvdpb.EventListRequest) *kvdpb.EventListResponse {
	events = slices.DeleteFunc(events, func(e *kvdpb.ClusterEvent) bool { return !matches(e, req) })
	slices.SortFunc(events, func(a, b *kvdpb.ClusterEvent) int {
		// An older release drops the field Problem from its copy, so a complete copy comes first.
		return cmp.Or(compare(b, a), cmp.Compare(b.Problem.GetSequence(), a.Problem.GetSequence()))
	})
	events = slices.CompactFunc(events, func(a, b *kvdpb.ClusterEvent) bool { return compare(a, b) == 0 })
	n := min(len(events), int(req.Limit))
	return &kvdpb.EventListResponse{Events: events[:n], More: n < len(events)}
}

func matches(e *kvdpb.ClusterEvent, req *kvdpb.EventListRequest) bool {
	return e.UnixMicros >= req.SinceUnixMicros &&
		(req.UntilUnixMicros == 0 || e.UnixMicros <= req.UntilUnixMicros) &&
		(len(req.Kinds) == 0 || slices.Contains(req.Kinds, e.Kind)) &&
		(req.Shard == 0 || slices.Contains(e.Shards, req.Shard)) &&
		(e.Warning || !req.OnlyWarnings)
}

// Decision returns the event for an automatic operation that has started, or has ended with err.
func Decision(what, reason string, err error, shards ...uint64) *kvdpb.ClusterEvent {
	e := &kvdpb.ClusterEvent{Kind: kvdpb.ClusterEvent_SCHEDULER, Message: what, Reason: reason, Shards: shards, Result: kvdpb.ClusterEvent_STARTED}
	if err != nil {
		e.Result, e.Warning = kvdpb.ClusterEvent_FAILED, true
		e.Error = strings.ReplaceAll(status.Convert(err).Message(), "\n", "; ") // errors.Join uses several lines
	}
	code := status.Code(err)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || code == codes.DeadlineExceeded || code == codes.Canceled {
		e.Result = kvdpb.ClusterEvent_TIMED_OUT
	}
	return e
}

// Finished is like Decision, for an operation that is complete if err is nil.
func Finished(what, reason string, err error, shards ...uint64) *kvdpb.ClusterEvent {
	e := Decision(what, reason, err, shards...)
	if err == nil {
		e.Result = kvdpb.ClusterEvent_DONE
	}
	return e
}

// Tenant names a tenant in the text of an event. Only serving tenants have unique names, so the
// others also get their number.
func Tenant(t *kvdpb.Tenant) string {
	switch t.State {
	case kvdpb.Tenant_DELETED:
		return fmt.Sprintf("the deleted tenant %s (number %d)", t.Name, t.Number)
	case kvdpb.Tenant_RESTORING:
		return fmt.Sprintf("the unfinished restore of tenant %s (number %d)", t.Name, t.Number)
	}
	return "tenant " + t.Name
}
