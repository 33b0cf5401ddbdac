package proxy

import (
	"context"
	"errors"
	"io"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

const (
	watchMethod     = "/etcdserverpb.Watch/Watch"
	keepAliveMethod = "/etcdserverpb.Lease/LeaseKeepAlive"
	observeMethod   = "/v3electionpb.Election/Observe"
)

// piped lists the streaming methods that are forwarded unchanged.
var piped = map[string]bool{
	"/etcdserverpb.Maintenance/Snapshot":                             true,
	"/etcdserverpb.KV/RangeStream":                                   true,
	"/grpc.health.v1.Health/Watch":                                   true,
	"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo":      true,
	"/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": true,
}

var bothWays = &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}

// pipe forwards a stream in both directions.
func (p *Proxy) pipe(ctx context.Context, client grpc.ServerStream, method string) error {
	now := p.routing.Load()
	if !always(method) {
		var err error
		if now, err = p.confirm(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	up, err := now.side.stream(ctx, method)
	if err != nil {
		return err
	}
	go func() {
		for {
			in := new(source.RawFrame)
			if err := client.RecvMsg(in); err != nil {
				if errors.Is(err, io.EOF) {
					_ = up.CloseSend() // the receiving goroutine gets the stream's error
				} else {
					cancel()
				}
				return
			}
			if up.SendMsg(in) != nil {
				return
			}
		}
	}()
	for {
		out := new(source.RawFrame)
		err := up.RecvMsg(out)
		if errors.Is(err, io.EOF) {
			client.SetTrailer(up.Trailer())
			return nil
		}
		if err != nil {
			return err
		}
		if err := client.SendMsg(out); err != nil {
			return err
		}
	}
}

func (s *side) stream(ctx context.Context, method string) (grpc.ClientStream, error) {
	s.requests.Add(1)
	return s.forward.ActiveConnection().NewStream(ctx, bothWays, method, callOptions...)
}

// keepAlive forwards lease keep-alives to the active cluster, one at a time. Keep-alives are
// idempotent, so it resends one after a cutover or a connection error.
func (p *Proxy) keepAlive(ctx context.Context, client grpc.ServerStream) error {
	var up grpc.ClientStream
	var at *side
	cancel := func() {}
	defer func() { cancel() }()
	for {
		in := new(source.RawFrame)
		if err := client.RecvMsg(in); err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		for tries := 0; ; tries++ {
			now := p.routing.Load()
			if up == nil || at != now.side {
				cancel()
				var streamCtx context.Context
				// Cancel the stream when the proxy switches clusters. Otherwise a keep-alive could
				// wait forever, because a fenced cluster never responds to a keep-alive for an
				// expired lease.
				streamCtx, cancel = p.whileAt(ctx, now.side)
				var err error
				if up, err = now.side.stream(streamCtx, keepAliveMethod); err != nil {
					return err
				}
				at = now.side
			}
			out := new(etcdserverpb.LeaseKeepAliveResponse)
			err := up.SendMsg(in)
			if err == nil || errors.Is(err, io.EOF) {
				err = up.RecvMsg(out)
			}
			if err != nil {
				up = nil
				if ctx.Err() == nil && (p.moved(at) || status.Code(err) == codes.Unavailable && tries < 3) {
					continue
				}
				return err
			}
			// Repeat the renewal if it may not count. Otherwise the client would keep a lock that
			// expires in the new cluster, for example while the proxy cannot reach that cluster.
			if !p.current(ctx, at) {
				if err := source.Sleep(ctx, checkInterval); err != nil {
					return err
				}
				continue
			}
			if err := client.SendMsg(out); err != nil {
				return err
			}
			break
		}
	}
}

// observe forwards an election's Observe stream, and reopens the stream on the other cluster after
// a cutover.
func (p *Proxy) observe(ctx context.Context, client grpc.ServerStream) error {
	in := new(source.RawFrame)
	if err := client.RecvMsg(in); err != nil {
		return err
	}
	var last *mvccpb.KeyValue
	for {
		now, err := p.confirm(ctx)
		if err != nil {
			return err
		}
		err = p.observeOn(ctx, now.side, client, in, &last)
		if ctx.Err() != nil || !p.moved(now.side) {
			return err
		}
	}
}

// observeOn forwards an election's Observe stream from the given cluster to the client, until the
// proxy switches to the other cluster.
func (p *Proxy) observeOn(ctx context.Context, at *side, client grpc.ServerStream, in *source.RawFrame, last **mvccpb.KeyValue) error {
	ctx, cancel := p.whileAt(ctx, at)
	defer cancel()
	up, err := at.stream(ctx, observeMethod)
	if err != nil {
		return err
	}
	if err := up.SendMsg(in); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if err := up.CloseSend(); err != nil {
		return err
	}
	for {
		out := new(v3electionpb.LeaderResponse)
		if err := up.RecvMsg(out); err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		if *last != nil && proto.Equal(*last, out.Kv) {
			continue // the client already has this leader
		}
		*last = out.Kv
		if err := client.SendMsg(out); err != nil {
			return err
		}
	}
}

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
	in := new(source.RawFrame)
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
		case err != nil && source.IsError(err, rpctypes.ErrGRPCCorrupt) && !always(method):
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
func (p *Proxy) invoke(ctx context.Context, to *side, method string, in *source.RawFrame) (out *source.RawFrame, header, trailer metadata.MD, err error) {
	if waiting[method] {
		var cancel context.CancelFunc
		ctx, cancel = p.whileAt(ctx, to)
		defer cancel()
	}
	to.requests.Add(1)
	out = new(source.RawFrame)
	opts := append([]grpc.CallOption{grpc.Header(&header), grpc.Trailer(&trailer)}, callOptions...)
	err = to.forward.ActiveConnection().Invoke(ctx, method, in, out, opts...)
	return out, header, trailer, err
}
