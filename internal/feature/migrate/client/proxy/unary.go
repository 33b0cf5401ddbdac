package proxy

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/internal/retry"
	"github.com/kvd-io/kvd/internal/feature/migrate/client/internal/verbatim"
)

// waiting lists the methods that block until the client acquires a lock or wins an election. After
// a cutover, the proxy resends these requests to the new cluster, where each keeps its position in
// the queue of waiters.
var waiting = map[string]bool{
	"/v3lockpb.Lock/Lock":             true,
	"/v3electionpb.Election/Campaign": true,
}

// always reports whether a method is forwarded even while requests are paused for a cutover. That
// applies to the maintenance, membership and health methods, which concern the cluster itself and
// not its keys.
func always(method string) bool {
	return strings.HasPrefix(method, "/etcdserverpb.Maintenance/") || strings.HasPrefix(method, "/etcdserverpb.Cluster/") ||
		strings.HasPrefix(method, "/grpc.health.v1.Health/")
}

// unary forwards a unary call, and resends it if a fence rejected it.
func (p *Proxy) unary(ctx context.Context, stream grpc.ServerStream, method string) error {
	in := new(verbatim.Frame)
	if err := stream.RecvMsg(in); err != nil {
		return err
	}
	for {
		now := p.routing.Load()
		if !always(method) {
			var err error
			if now, err = p.confirm(ctx); err != nil {
				return err
			}
		}
		out, header, trailer, err := p.invoke(ctx, now.side, method, in)
		switch {
		case err != nil && retry.Is(err, rpctypes.ErrGRPCCorrupt) && !always(method):
			if p.refused(ctx, now) {
				continue
			}
		case err != nil && waiting[method] && p.moved(now.side) && ctx.Err() == nil:
			continue
		}
		if headerErr := stream.SetHeader(header); headerErr != nil {
			return headerErr
		}
		stream.SetTrailer(trailer)
		if err != nil {
			return err
		}
		return stream.SendMsg(out)
	}
}

// invoke sends a request once.
func (p *Proxy) invoke(ctx context.Context, to *side, method string, in *verbatim.Frame) (out *verbatim.Frame, header, trailer metadata.MD, err error) {
	if waiting[method] {
		var cancel context.CancelFunc
		ctx, cancel = p.whileAt(ctx, to)
		defer cancel()
	}
	to.requests.Add(1)
	out = new(verbatim.Frame)
	opts := append([]grpc.CallOption{grpc.Header(&header), grpc.Trailer(&trailer)}, callOptions...)
	err = to.forward.ActiveConnection().Invoke(ctx, method, in, out, opts...)
	return out, header, trailer, err
}
