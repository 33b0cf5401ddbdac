package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

const (
	// maxCalls is how many calls a member serves concurrently. Further calls wait.
	maxCalls = 2
	// rateLimitTimeout is how long a step may wait for a rate limit. It is long because an aborted
	// undo is worse than a slow one.
	rateLimitTimeout = time.Minute
	keysPerMessage   = 1000
)

// Router reads history and writes keys. *router.Router implements it.
type Router interface {
	ReadPast(ctx context.Context, q router.PastQuery) (*router.PastPage, error)
	Versions(ctx context.Context, req *kvdpb.HistoryVersionsRequest) (*kvdpb.HistoryVersionsResponse, error)
	Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error)
}

// Leases lists the leases of the cluster. *lease.Manager implements it.
type Leases interface {
	List(ctx context.Context) (all []lease.Info, at lease.Info, err error)
}

type undoServer struct {
	kvdpb.UnimplementedUndoServer
	router Router
	leases Leases
	admit  *admission.Control
	slots  chan struct{}
}

var undoPolicies = feature.Policies{
	"Plan":        {Permission: feature.Unchecked, Cost: feature.ByHandler, Memory: feature.HoldsList},
	"Differences": {Permission: feature.Unchecked, Cost: feature.ByHandler, Memory: feature.HoldsChunks},
	"Write FromBackup": {
		Permission: feature.Unchecked, Cost: feature.ByHandler, Memory: feature.HoldsChunks, Storage: feature.StoresData,
		Audit: feature.AuditAll, Describe: describe,
	},
}

// describe fills in the audit log entry for an undo. Of an undo from a backup, only the step that
// writes keys is logged; the read-only steps are omitted.
func describe(req any, line *feature.AuditLine) {
	undo, _ := req.(*kvdpb.UndoRequest)
	if r, ok := req.(*kvdpb.UndoFromBackupRequest); ok {
		undo, line.Omit = r.Request, r.Step != kvdpb.UndoFromBackupRequest_WRITE
	}
	if request := RequestOf(undo); len(request.Key) > 0 {
		line.Target = fmt.Sprintf("%.100q %.100q", request.Key, request.RangeEnd)
	} else {
		line.Target = string(request.Prefix)
	}
}

// NewUndo returns the feature that serves the Undo gRPC service.
func NewUndo(r Router, leases Leases, admit *admission.Control) feature.Feature {
	s := &undoServer{router: r, leases: leases, admit: admit, slots: make(chan struct{}, maxCalls)}
	return feature.Feature{Methods: feature.Service(&kvdpb.Undo_ServiceDesc, s, undoPolicies)}
}

// Plan implements kvdpb.UndoServer.
func (s *undoServer) Plan(ctx context.Context, req *kvdpb.UndoRequest) (plan *kvdpb.UndoPlan, err error) {
	err = s.serve(ctx, req, func(store Store, request Request) error {
		plan, err = Look(ctx, store, request)
		return err
	})
	return plan, err
}

// Differences implements kvdpb.UndoServer.
func (s *undoServer) Differences(req *kvdpb.UndoRequest, stream grpc.ServerStreamingServer[kvdpb.UndoDifferences]) error {
	return s.serve(stream.Context(), req, func(store Store, request Request) error {
		return SendDifferences(stream.Context(), store, request, stream.Send)
	})
}

// SendDifferences sends every key that an undo would change, in batches.
func SendDifferences(ctx context.Context, store Store, request Request, send func(*kvdpb.UndoDifferences) error) error {
	some := &kvdpb.UndoDifferences{}
	err := Differences(ctx, store, request, func(d *Difference) error {
		if some.Keys = append(some.Keys, d.Message(0)); len(some.Keys) < keysPerMessage {
			return nil
		}
		full := some
		some = &kvdpb.UndoDifferences{}
		return send(full)
	})
	if err != nil || len(some.Keys) == 0 {
		return err
	}
	return send(some)
}

// Write implements kvdpb.UndoServer.
func (s *undoServer) Write(req *kvdpb.UndoRequest, stream grpc.ServerStreamingServer[kvdpb.UndoProgress]) error {
	return s.serve(stream.Context(), req, func(store Store, request Request) error {
		return Write(stream.Context(), store, request, stream.Send)
	})
}

// serve waits until fewer than maxCalls undo calls are running. It then calls do with a store that
// has the permissions of the caller.
func (s *undoServer) serve(ctx context.Context, req *kvdpb.UndoRequest, do func(Store, Request) error) error {
	if len(req.RangeEnd) > 0 && len(req.RangeStart) == 0 {
		return status.Error(codes.InvalidArgument, "kvd: range_end needs range_start")
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	request := RequestOf(req)
	key, end := request.Range()
	err := do(&callerStore{undoServer: s, key: key, end: end}, request)
	switch {
	case errors.Is(err, ErrRevisions):
		return status.Errorf(codes.InvalidArgument, "kvd: undo from revision %d to %d: %v", req.Until, req.To, err)
	case errors.Is(err, ErrTooManyObjects):
		return status.Errorf(codes.ResourceExhausted, "kvd: %v", err)
	}
	return err
}
