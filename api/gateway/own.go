package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ownServices returns kvd's own services. It finds them in the descriptors of package kvdpb, so
// that a new service needs no change here. The list includes the peer port's services, for which
// the client port returns Unimplemented. It omits StandbyAdmin and RestoreAdmin, because only kvd's
// tools call them, and they use gRPC.
var ownServices = sync.OnceValue(func() (all []protoreflect.ServiceDescriptor) {
	protoregistry.GlobalFiles.RangeFilesByPackage(kvdpb.File_kvdpb_admin_proto.Package(), func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			if service := file.Services().Get(i); service.Name() != "StandbyAdmin" && service.Name() != "RestoreAdmin" {
				all = append(all, service)
			}
		}
		return true
	})
	return all
})

func pathOf(service protoreflect.Descriptor) string {
	return "/v3/" + strings.ToLower(string(service.Name())) + "/"
}

// Own reports whether a path belongs to one of kvd's services, as opposed to etcd's.
func Own(path string) bool {
	return slices.ContainsFunc(ownServices(), func(s protoreflect.ServiceDescriptor) bool { return strings.HasPrefix(path, pathOf(s)) })
}

// registerOwn adds a JSON route for each method of kvd's own gRPC services. The paths follow etcd's
// pattern: ShardAdmin.ChangeSetting becomes a POST to /v3/shardadmin/changesetting.
// Client-streaming methods get no route, and are available only over gRPC.
func registerOwn(_ context.Context, mux *runtime.ServeMux, conn *grpc.ClientConn) error {
	for _, service := range ownServices() {
		for i := range service.Methods().Len() {
			method := service.Methods().Get(i)
			if method.IsStreamingClient() {
				continue
			}
			call, err := newOwnCall(mux, conn, method)
			if err != nil {
				return err
			}
			if err := mux.HandlePath(http.MethodPost, call.path, call.serve); err != nil {
				return err
			}
		}
	}
	return nil
}

// ownCall translates HTTP requests into calls of one method of kvd's own services.
type ownCall struct {
	mux               *runtime.ServeMux
	conn              *grpc.ClientConn
	method, path      string
	request, response protoreflect.MessageType
	// streams is set if there are several responses, one per line.
	streams bool
}

func newOwnCall(mux *runtime.ServeMux, conn *grpc.ClientConn, method protoreflect.MethodDescriptor) (*ownCall, error) {
	request, err := protoregistry.GlobalTypes.FindMessageByName(method.Input().FullName())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", method.FullName(), err)
	}
	response, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", method.FullName(), err)
	}
	service, name := method.Parent(), string(method.Name())
	return &ownCall{
		mux: mux, conn: conn, request: request, response: response, streams: method.IsStreamingServer(),
		method: fmt.Sprintf("/%s/%s", service.FullName(), name),
		path:   pathOf(service) + strings.ToLower(name),
	}, nil
}

func (c *ownCall) serve(w http.ResponseWriter, r *http.Request, _ map[string]string) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	in, out := runtime.MarshalerForRequest(c.mux, r)
	ctx, err := runtime.AnnotateContext(ctx, c.mux, r, c.method, runtime.WithHTTPPathPattern(c.path))
	if err != nil {
		runtime.HTTPError(ctx, c.mux, out, w, r, err)
		return
	}
	request := c.request.New().Interface()
	if err := in.NewDecoder(r.Body).Decode(request); err != nil && !errors.Is(err, io.EOF) {
		runtime.HTTPError(ctx, c.mux, out, w, r, status.Errorf(codes.InvalidArgument, "%v", err))
		return
	}
	// Read the rest of the body, so that it counts toward the size limit.
	_, _ = io.Copy(io.Discard, r.Body)
	if c.streams {
		c.stream(ctx, request, out, w, r)
		return
	}
	var meta runtime.ServerMetadata
	response := c.response.New().Interface()
	err = c.conn.Invoke(ctx, c.method, request, response, grpc.Header(&meta.HeaderMD), grpc.Trailer(&meta.TrailerMD))
	ctx = runtime.NewServerMetadataContext(ctx, meta)
	if err != nil {
		runtime.HTTPError(ctx, c.mux, out, w, r, err)
		return
	}
	runtime.ForwardResponseMessage(ctx, c.mux, out, w, r, response)
}

func (c *ownCall) stream(ctx context.Context, request proto.Message, out runtime.Marshaler, w http.ResponseWriter, r *http.Request) {
	ctx = runtime.NewServerMetadataContext(ctx, runtime.ServerMetadata{})
	stream, err := c.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, c.method)
	if err == nil {
		err = stream.SendMsg(request)
	}
	if err == nil {
		err = stream.CloseSend()
	}
	if err != nil {
		runtime.HTTPError(ctx, c.mux, out, w, r, err)
		return
	}
	runtime.ForwardResponseStream(ctx, c.mux, out, w, r, func() (proto.Message, error) {
		response := c.response.New().Interface()
		return response, stream.RecvMsg(response)
	})
}
