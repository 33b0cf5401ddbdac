package migrate

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"math"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Restorer implements kvdpb.RestoreAdminServer.
type Restorer struct {
	kvdpb.UnimplementedRestoreAdminServer
	Standby *Standby
	// Send is router.Router.SendHistory, and Leases is lease.Manager.List.
	Send   func(context.Context, *kvdpb.HistoryRequest) ([]*kvdpb.HistoryAnswer, error)
	Leases func(context.Context) ([]lease.Info, lease.Info, error)
}

// Begin implements kvdpb.RestoreAdminServer.
func (r *Restorer) Begin(ctx context.Context, req *kvdpb.RestoreBeginRequest) (*kvdpb.StandbyStatus, error) {
	if req.Restore == nil && !req.DryRun {
		return nil, invalid("the request identifies no backup")
	}
	if err := cmp.Or(checkName("the backup's name", req.Name+req.Restore.GetTimeline()),
		r.Standby.checkRevision(ctx, req.Restore.GetRevision(), req.Options.GetBump())); err != nil {
		return nil, err
	}
	now, err := r.Standby.Status(ctx, nil)
	if err == nil {
		err = r.checkEmpty(ctx)
	}
	if err != nil || req.DryRun {
		return now, err
	}
	return r.Standby.change(ctx, &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Follow{
		Follow: &kvdpb.StandbyFollow{Source: req.Source, Name: req.Name, Restore: req.Restore, RestoreOptions: req.Options}}})
}

// checkEmpty returns an error unless a restore can begin or resume. The placement group checks for
// writes again, atomically.
func (r *Restorer) checkEmpty(ctx context.Context) error {
	refuse := func(why string) error {
		return status.Errorf(codes.FailedPrecondition, "kvd: the destination %s: restore into a new cluster or a new tenant", why)
	}
	switch v := r.Standby.cfg.Placement.View(); {
	case v.Standby().GetRestore() != nil:
		return nil
	case v.Standby() != nil:
		return refuse("is the standby of a migration")
	case v.WindowEnd > clusterstate.FirstRevision+1:
		return refuse("has been written to")
	case len(v.Tenants()) > 0: // the backup's users would take control of them
		return refuse("has tenants")
	}
	leases, _, err := r.Leases(ctx)
	if len(leases) > 0 {
		return refuse("has leases")
	}
	return err
}

// checkSession returns an error unless session is the current session of a restore.
func (r *Restorer) checkSession(ctx context.Context, session uint64) error {
	if err := r.Standby.checkSession(ctx, session); err != nil {
		return err
	}
	if r.Standby.cfg.Placement.View().Standby().GetRestore() == nil {
		return status.Error(codes.FailedPrecondition, "kvd: no backup is being restored into the cluster")
	}
	return nil
}

// request returns an empty request to the owners of a range.
func request(v *clusterstate.View, keys *kvdpb.RestoreRange) *kvdpb.HistoryRequest {
	req := &kvdpb.HistoryRequest{Start: keyspace.User(keys.GetStart()), End: keyspace.Max(), Auth: v.Auth.Version(), Exact: v.Standby().GetExact()}
	if len(keys.GetEnd()) > 0 {
		req.End = keyspace.User(keys.End)
	}
	return req
}

// Import implements kvdpb.RestoreAdminServer.
func (r *Restorer) Import(stream grpc.ClientStreamingServer[kvdpb.RestoreBatch, kvdpb.RestoreRangeStatus]) error {
	in := r.Standby.openIntake(stream)
	defer in.close()
	batch, size, err := r.receive(in)
	if err == nil {
		in.writing()
		err = r.write(in.ctx, batch, size)
	}
	if err != nil {
		return in.finish(err)
	}
	return stream.SendAndClose(&kvdpb.RestoreRangeStatus{})
}

// receive checks the stream's messages and joins them. size is their total encoded size.
func (r *Restorer) receive(in *intake) (batch *kvdpb.RestoreBatch, size int, err error) {
	var order eventOrder
	for {
		part := &kvdpb.RestoreBatch{}
		switch err := in.next(part); {
		case err == io.EOF && batch == nil:
			return nil, 0, invalid("the call has no batch")
		case err == io.EOF:
			return batch, size, nil
		case err != nil:
			return nil, 0, err
		case batch == nil:
			if err := r.checkSession(in.ctx, part.Session); err != nil {
				return nil, 0, err
			}
			batch = &kvdpb.RestoreBatch{Session: part.Session, Range: part.Range}
		}
		if err := cmp.Or(order.check(part.Events), checkLeases(part.Leases)); err != nil {
			return nil, 0, err
		}
		// After a later revision, the shard would reject the clients' first writes.
		if last := r.Standby.cfg.Placement.View().Standby().GetRestore().GetRevision(); order.revision > last {
			return nil, 0, invalid("revision %d is not part of the restore of revision %d", order.revision, last)
		}
		start, end := batch.Range.GetStart(), batch.Range.GetEnd()
		for _, e := range part.Events {
			if bytes.Compare(e.Key, start) < 0 || len(end) > 0 && bytes.Compare(e.Key, end) >= 0 {
				return nil, 0, invalid("key %.100q is outside the batch's range", e.Key)
			}
		}
		size += proto.Size(part)
		batch.Events, batch.Leases = append(batch.Events, part.Events...), append(batch.Leases, part.Leases...)
	}
}

func (r *Restorer) write(ctx context.Context, batch *kvdpb.RestoreBatch, size int) error {
	if err := r.Standby.takeLeases(ctx, batch.Session, batch.Leases); err != nil || len(batch.Events) == 0 {
		return err
	}
	return r.Standby.writeEvents(ctx, batch.Session, batch.Events, size, func(ctx context.Context, v *clusterstate.View) error {
		req := request(v, batch.Range)
		req.Events = batch.Events
		_, err := r.Send(ctx, req)
		return err
	})
}

// Inspect implements kvdpb.RestoreAdminServer. It has no timeout, because it may hash large shards.
func (r *Restorer) Inspect(ctx context.Context, req *kvdpb.RestoreInspectRequest) (*kvdpb.RestoreRangeStatus, error) {
	if err := r.checkSession(ctx, req.Session); err != nil {
		return nil, err
	}
	if h := req.Hash; h != nil && (h.From < 0 || h.To < h.From) {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: cannot hash the history from revision %d to %d", h.From, h.To)
	}
	if start, end := req.Range.GetStart(), req.Range.GetEnd(); len(end) > 0 && bytes.Compare(start, end) >= 0 {
		return nil, invalid("the range is empty")
	}
	query := request(r.Standby.cfg.Placement.View(), req.Range)
	query.Hash = req.Hash
	answers, err := r.Send(ctx, query)
	if auth.IsOld(err) {
		err = status.Error(codes.Unavailable, "kvd: the restore's session has changed")
	}
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.RestoreRangeStatus{Reached: math.MaxInt64}
	for _, a := range answers {
		resp.Reached, resp.Hash = min(resp.Reached, a.Revision), resp.Hash+a.Hash
	}
	return resp, nil
}

// Finish implements kvdpb.RestoreAdminServer.
func (r *Restorer) Finish(ctx context.Context, req *kvdpb.RestoreFinishRequest) (*kvdpb.StandbyStatus, error) {
	s := r.Standby
	if err := r.checkSession(ctx, req.Session); err != nil {
		return nil, err
	}
	v := s.cfg.Placement.View()
	if err := cmp.Or(s.checkRevision(ctx, v.Standby().GetRestore().GetRevision(), req.Bump), s.admitUsers(ctx, req.Users)); err != nil {
		return nil, err
	}
	finish := &kvdpb.StandbyFinish{Users: req.Users, Bump: req.Bump, AtMs: time.Now().UnixMilli()}
	if !req.Users.GetEnabled() && v.Auth.Enabled() {
		finish.Users = nil // a restore never disables authentication
	}
	now, err := s.change(ctx, &kvdpb.StandbyCommand{Session: req.Session, Step: &kvdpb.StandbyCommand_Finish{Finish: finish}})
	if err != nil {
		return nil, err
	}
	s.cfg.Logger.Info("restored a backup: the cluster now serves clients", zap.Int64("revision", now.Restored.GetRevision()),
		zap.Int64("bump", req.Bump), zap.String("timeline", now.Restored.GetRestore().GetTimeline()))
	s.cfg.CaughtUp(ctx)
	return now, nil
}
