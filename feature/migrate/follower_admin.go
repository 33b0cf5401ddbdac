package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// The leader compares all keys every verifyEvery, and after a gap if the last comparison is
	// older than reverifyAfter. It is active for verifyShare of the time.
	verifyEvery   = 24 * time.Hour
	reverifyAfter = 10 * time.Minute
	verifyShare   = 0.1
)

var errNoFollower = status.Error(codes.FailedPrecondition, "kvd: the members follow no source: see kvctl standby start --help")

// admit checks the caller, and returns the current standby record. A tenant's own users must not
// make the hosts open connections.
func (f *Follower) admit(ctx context.Context) (*kvdpb.Standby, error) {
	if f.own.Tenant && !reqctx.IsAdministrator(ctx) {
		return nil, status.Error(codes.PermissionDenied,
			"kvd: in a tenant, only an administrator of the host cluster can control the standby, using kvctl --tenant")
	}
	now, err := f.Status(ctx, nil)
	return now.GetStandby(), err
}

// sourceError converts an error that concerns the source, which the client must not take for an
// error of its own login.
func sourceError(err error) error {
	if source.IsError(err, rpctypes.ErrGRPCPermissionDenied) || source.IsError(err, rpctypes.ErrGRPCUserEmpty) {
		err = fmt.Errorf("the standby needs a user with the root role at the source, to read snapshots: %w", err)
	}
	if source.Permanent(err) || client.Diverged(err) {
		return status.Error(codes.FailedPrecondition, "kvd: "+printable(err.Error()))
	}
	return status.Error(codes.Unavailable, "kvd: "+printable(err.Error()))
}

// Start implements kvdpb.StandbyAdminServer.
func (f *Follower) Start(ctx context.Context, req *kvdpb.StandbyStartRequest) (*kvdpb.StandbyStatus, error) {
	b, err := f.admit(ctx)
	if err != nil {
		return nil, err
	}
	old := b.GetFollower()
	next := &kvdpb.StandbyFollower{Source: cmp.Or(req.Source, old.GetSource(), &kvdpb.StandbySource{}), Feeder: rand.Uint64()}
	switch v := f.view(); {
	case next.Source.Context != "" && len(next.Source.Endpoints) > 0:
		return nil, invalid("give either a context or endpoints")
	case v.Level() < version.Level11:
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: following a source needs cluster compatibility level %d", version.Level11)
	case b == nil && v.WindowEnd > clusterstate.FirstRevision+1:
		return nil, status.Error(codes.FailedPrecondition, "kvd: the cluster has been written to: only a new cluster can become a standby")
	case old != nil && !old.Stopped && b.Feeder == old.Feeder && proto.Equal(next.Source, old.Source):
		return f.now(), nil
	}
	cluster, name, err := f.inspect(reqctx.AcceptStale(ctx), old, next)
	if err != nil {
		return nil, sourceError(err)
	}
	if err := checkName("the source's name", name+next.Source.Context); err != nil {
		return nil, err
	}
	// The leader may have started sessions in the meantime.
	if current := f.view().Standby(); old != nil && current.GetFollower() != nil {
		b = current
	}
	return f.takeOver(ctx, b, cluster, name, next)
}

// inspect checks that this member can follow next.Source, and completes next. It returns the
// source's cluster ID and display name.
func (f *Follower) inspect(ctx context.Context, old, next *kvdpb.StandbyFollower) (cluster uint64, name string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	from, err := f.connect(ctx, next.Source)
	if err != nil {
		return 0, "", err
	}
	defer from.close()
	users := pb.NewAuthClient(from.client.ActiveConnection())
	list, err := users.UserList(ctx, &pb.AuthUserListRequest{}) // needs the root role
	if err != nil {
		return 0, "", err
	}
	auth, err := users.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if source.CodeOf(err) == codes.Unimplemented { // etcd 3.4 shows its status only in the error of a login
		err = probeAuth(ctx, from.client.ActiveConnection())
		auth = &pb.AuthStatusResponse{Enabled: errors.Is(err, errSourceProtected)}
	}
	if err != nil && !auth.GetEnabled() {
		return 0, "", err
	}
	if err := f.own.CheckRequest(ctx, &kvdpb.StandbyUsersRequest{Users: &kvdpb.AuthState{Enabled: auth.Enabled}}); err != nil {
		reason := strings.TrimPrefix(status.Convert(err).Message(), "kvd: ")
		return 0, "", source.Final(errors.New("cannot copy the source's users: " + reason))
	}
	kvd, err := from.kvdStatus(ctx)
	next.Incarnation, next.Certified = kvd.GetIncarnation(), from.certified
	switch {
	case err != nil:
	case kvd != nil && kvd.Incarnation == f.view().Incarnation:
		err = source.Final(errors.New("a cluster cannot follow itself"))
	case kvd.GetStandby() != nil:
		err = source.Final(fmt.Errorf("the source is itself a standby: follow %q instead", kvd.Standby.Name))
	case old != nil:
		err = from.checkIncarnation(ctx, old)
	}
	return list.Header.GetClusterId(), client.SourceName(from.client), cmp.Or(err, f.checkAccess(from, auth.Enabled))
}

// Bootstrap implements --standby-of. It returns once the cluster is a standby, so that no client
// can write to it first. It waits for a source that is unreachable.
func (f *Follower) Bootstrap(ctx context.Context) error {
	for delay := timeutil.NewBackoff(time.Second/10, reconnectMax); len(f.own.Sources.Of.Endpoints) > 0; {
		v := f.view()
		if v.Origin() != nil {
			f.cfg.Logger.Warn("ignoring --standby-of, because the cluster has taken over from its source")
		}
		if v.Origin() != nil || v.Standby().GetFollower() != nil {
			break
		}
		_, err := f.Start(ctx, &kvdpb.StandbyStartRequest{})
		if source.Permanent(err) && v.Level() >= version.Level11 {
			return fmt.Errorf("--standby-of: %s", status.Convert(err).Message())
		}
		if err != nil && status.Code(err) != codes.Aborted {
			f.cfg.Logger.Warn("cannot become a standby yet; will retry", zap.Error(err))
		}
		if err != nil && !delay.Wait(ctx) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// Stop implements kvdpb.StandbyAdminServer.
func (f *Follower) Stop(ctx context.Context, _ *kvdpb.StandbyStopRequest) (*kvdpb.StandbyStatus, error) {
	for {
		b, err := f.admit(ctx)
		switch {
		case err != nil:
			return nil, err
		case b.GetFollower() == nil:
			return nil, errNoFollower
		case b.Follower.Stopped:
			return f.now(), nil
		}
		stopped := proto.CloneOf(b.Follower)
		stopped.Stopped = true
		if now, err := f.takeOver(ctx, b, b.Source, b.Name, stopped); status.Code(err) != codes.Aborted {
			return now, err
		}
	}
}

// Verify implements kvdpb.StandbyAdminServer.
func (f *Follower) Verify(ctx context.Context, _ *kvdpb.StandbyVerifyRequest) (*kvdpb.StandbyComparison, error) {
	b, err := f.admit(ctx)
	switch {
	case err != nil:
		return nil, err
	case b.GetFollower() == nil:
		return nil, errNoFollower
	case f.view().Auth.Standby() == nil || f.view().Auth.Standby().Copying:
		return nil, status.Error(codes.FailedPrecondition, "kvd: cannot verify the standby, because its copy is incomplete")
	}
	ctx = reqctx.AcceptStale(ctx)
	from, err := f.connect(ctx, b.Follower.Source)
	if err != nil {
		return nil, sourceError(err)
	}
	defer from.close()
	if err := from.checkIncarnation(ctx, b.Follower); err != nil {
		return nil, sourceError(err)
	}
	err = f.verify(ctx, source.Open(source.Config{Client: from.client, ClusterID: b.Source}), 1)
	if _, compacted := errors.AsType[*source.CompactedError](err); compacted {
		err = source.Final(errors.New("cannot verify the standby: the source has compacted its revision. Retry when it has caught up"))
	}
	if err == nil {
		b, err = f.admit(ctx)
	}
	if err != nil {
		return nil, sourceError(err)
	}
	return b.GetComparison(), nil
}

// verify compares all keys and records the result. A difference stops the standby. Leases and users
// are not compared, because they may lag without being wrong.
func (f *Follower) verify(ctx context.Context, from *source.Source, share float64) error {
	done, err := client.CompareKeys(ctx, from, source.Open(source.Config{Conn: f.own.Conn()}), share, nil)
	if err != nil && !client.Diverged(err) {
		return err
	}
	return client.Record(ctx, f.own.Conn(), done, err)
}

// verifyRegularly compares all keys whenever that is due, until ctx ends.
func (f *Follower) verifyRegularly(ctx context.Context, from *source.Source) error {
	for range timeutil.EveryAfter(ctx, time.Minute) {
		b := f.view().Standby()
		last, gaps := b.GetComparison().GetAtMs(), b.GetGaps()
		age, afterGap := time.Since(time.UnixMilli(last)).Abs(), len(gaps) > 0 && gaps[len(gaps)-1].UntilMs > last
		if clusterstate.CurrentGap(gaps) != nil || age < reverifyAfter || age < verifyEvery && !afterGap {
			continue
		}
		done, err := f.own.AwaitTurn(ctx)
		if err != nil {
			return err
		}
		f.failed(ctx, f.verify(ctx, from, verifyShare))
		done()
	}
	return ctx.Err()
}
