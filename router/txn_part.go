package router

import (
	"context"
	"errors"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// sendStep sends a step of a transaction over several shards to the owner of the one
// shard that holds span. once: it must not be sent again where it may have been
// carried out.
func (r *Router) sendStep(ctx context.Context, span keyspace.Span, m *kvdpb.PartRequest, once bool) (*kvdpb.PartReply, error) {
	res, err := r.courier.askOwner(ctx, &op{kind: opPart, part: m, span: span, write: once})
	if err != nil {
		return nil, err
	}
	return res.partReply()
}

// sendStepToAll sends a step to the owners of all shards that hold a piece of span.
func (r *Router) sendStepToAll(ctx context.Context, span keyspace.Span, m *kvdpb.PartRequest) error {
	pieces, ok := r.routes.split(span)
	if !ok {
		return errNoRoute
	}
	for i := range pieces {
		_, err := r.sendStep(ctx, pieces[i].span, m, false)
		if errors.Is(err, errSplit) {
			err = r.sendStepToAll(ctx, pieces[i].span, m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
