package router

import (
	"context"

	"go.opentelemetry.io/otel/attribute"

	"github.com/kvd-io/kvd/internal/request/tracing"
)

// tryTraced makes one attempt of a traced request, in a trace span that records the destination.
func (sc *shardClient) tryTraced(ctx context.Context, f *flight, q *op, shardID uint64, local executor, member uint64) (res result, err error) {
	at := attribute.Int64("kvd.shard", int64(shardID))
	if local != nil {
		ctx, span := tracing.Start(ctx, "router.local", at)
		res, err = sc.tryLocal(ctx, f, q, local)
		tracing.End(span, err)
		return res, err
	}
	ctx, span := tracing.Start(ctx, "router.forward", at, attribute.Int64("kvd.member", int64(member)))
	res, err = sc.tryRemote(ctx, f, q, shardID, member)
	tracing.End(span, err)
	return res, err
}
