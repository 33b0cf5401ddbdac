package migrate

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/version"
)

// Placement is the part of the placement node that Standby needs.
type Placement interface {
	Update(ctx context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error)
	Barrier(ctx context.Context) error
	View() *clusterstate.View
}

// Router is the part of the router that Standby needs.
type Router interface {
	WriteHistory(ctx context.Context, h *router.History) (newest int64, err error)
}

// Config configures a Standby.
type Config struct {
	Placement Placement
	Router    Router
	// Take makes a local lease match the source cluster's lease; see lease.Manager.
	Take func(ctx context.Context, id, ttl int64, auth uint64) error
	// CheckSpace returns an error if there is no disk space or quota for the given bytes.
	CheckSpace func(ctx context.Context, bytes int) error
	// CaughtUp waits until all reachable members have applied the committed cluster state.
	CaughtUp func(ctx context.Context)
	// Secret generates a secret for signing simple tokens.
	Secret func() ([]byte, error)
	// CheckAuthDisable returns an error if the cluster must keep authentication enabled.
	CheckAuthDisable func() error
	// Admission has a tenant's memory budget and concurrency limits. AdmitUsers returns an error if
	// users and roles exceed a tenant's limits.
	Admission  *admission.Control
	AdmitUsers func(*kvdpb.AuthState) error
	// BcryptCost is the member's --bcrypt-cost.
	BcryptCost int
	// StreamRange reads a range in chunks; see router.Router.RangeCopied.
	StreamRange admission.RangeReader
	Logger      *zap.Logger
}

// Standby implements kvdpb.StandbyAdminServer.
type Standby struct {
	kvdpb.UnimplementedStandbyAdminServer
	cfg Config
	// trustedMemory returns the memory budget for imports by the host cluster or its
	// administrators.
	trustedMemory func() *memlimit.Share
	// lastCurrent is the newest sample of the source that the Follower has seen the standby reach.
	lastCurrent atomic.Pointer[client.LagSample]
}

// NewStandby returns a Standby.
func NewStandby(cfg Config) *Standby {
	return &Standby{cfg: cfg, trustedMemory: sync.OnceValue(func() *memlimit.Share { return memlimit.New(0).Share() })}
}

const (
	// updateTimeout limits one update of the placement group. roundTimeout limits one attempt to
	// write a batch of the source's history.
	updateTimeout = 10 * time.Second
	roundTimeout  = 10 * time.Second
	// A response of Keys ends after maxKeysPerPage keys, or once it has maxPageBytes.
	maxKeysPerPage = 10000
	maxPageBytes   = 1 << 20
)

// change applies a standby command in the placement group, and returns the resulting status.
func (s *Standby) change(ctx context.Context, cmd *kvdpb.StandbyCommand) (*kvdpb.StandbyStatus, error) {
	// The command contains parts of the request, and an unknown field would stop every member.
	if protoutil.CheckKnownFields(cmd) != nil {
		return nil, status.Error(codes.InvalidArgument, "kvd: the request has a field that this release does not know: upgrade the members")
	}
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	result, err := s.cfg.Placement.Update(ctx, clusterstate.Command(cmd))
	if err == nil {
		err = s.cfg.Placement.Barrier(ctx)
	}
	if err != nil {
		return nil, refusal(err)
	}
	now := s.now()
	if cmd.GetFollow() != nil {
		now.Standby = result.GetStandby() // return the session that this call started, even if another has begun since
	}
	return now, nil
}

// refusal converts the error of a change to a client error.
func refusal(err error) error {
	var rejected *placement.RejectedError
	switch {
	case err == nil:
		return nil
	case !errors.As(err, &rejected):
		return status.Errorf(codes.Unavailable, "kvd: change the standby: %v", err)
	case rejected.Rejection == kvdpb.PlacementResult_STALE:
		return status.Error(codes.Aborted, "kvd: "+rejected.Reason)
	}
	return status.Error(codes.FailedPrecondition, "kvd: "+printable(rejected.Reason))
}

// now returns the standby's status from this member's local view.
func (s *Standby) now() *kvdpb.StandbyStatus {
	v := s.cfg.Placement.View()
	b := v.Standby()
	now := &kvdpb.StandbyStatus{Standby: b, Origin: v.Origin(), Restored: v.Restored(), NowMs: time.Now().UnixMilli(), Incarnation: v.Incarnation}
	now.Rollback = v.Rollback()
	if b != nil {
		now.Reached, now.Copying = v.Reached(), v.Auth.Standby().Copying
	}
	return now
}

// Follow implements kvdpb.StandbyAdminServer.
func (s *Standby) Follow(ctx context.Context, req *kvdpb.StandbyFollow) (*kvdpb.StandbyStatus, error) {
	if err := checkName("the source's name", req.Name); err != nil {
		return nil, err
	}
	if req.Follower != nil || req.Replaces != 0 {
		return nil, invalid("following a source begins with StandbyAdmin.Start")
	}
	if req.Restore != nil || req.RestoreOptions != nil {
		return nil, status.Error(codes.InvalidArgument, "kvd: a restore begins with RestoreAdmin.Begin")
	}
	return s.change(ctx, &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Follow{Follow: req}})
}

// Copy implements kvdpb.StandbyAdminServer.
func (s *Standby) Copy(ctx context.Context, req *kvdpb.StandbyCopyRequest) (*kvdpb.StandbyStatus, error) {
	if err := s.checkRevision(ctx, req.Exact, 0); err != nil {
		return nil, err
	}
	// First wait for the writes of earlier replication sessions, so that none of them is applied
	// after the copy has begun.
	if _, err := s.drainSessions(ctx, req.Session); err != nil {
		return nil, err
	}
	return s.change(ctx, &kvdpb.StandbyCommand{Session: req.Session, Step: &kvdpb.StandbyCommand_Copy{Copy: &kvdpb.StandbyCopy{Exact: req.Exact}}})
}

// Users implements kvdpb.StandbyAdminServer.
func (s *Standby) Users(ctx context.Context, req *kvdpb.StandbyUsersRequest) (*kvdpb.StandbyStatus, error) {
	users := req.GetUsers()
	if users == nil {
		return nil, status.Error(codes.InvalidArgument, "kvd: the request contains no users")
	}
	if err := s.admitUsers(ctx, users); err != nil {
		return nil, err
	}
	if keep, err := s.keepsUsers(ctx, req); err != nil {
		return nil, err
	} else if keep {
		return s.change(ctx, &kvdpb.StandbyCommand{Session: req.Session, Step: &kvdpb.StandbyCommand_KeepUsers{KeepUsers: true}})
	}
	return s.change(ctx, &kvdpb.StandbyCommand{Session: req.Session, Step: &kvdpb.StandbyCommand_Users{Users: users}})
}

// keepsUsers reports whether the standby keeps its users instead of copying those of a source
// without authentication. It fails if the standby must keep them but the caller cannot handle that.
func (s *Standby) keepsUsers(ctx context.Context, req *kvdpb.StandbyUsersRequest) (bool, error) {
	if req.Users.Enabled {
		return false, nil
	}
	if _, err := s.Status(ctx, nil); err != nil { // the view must include the latest tenants
		return false, err
	}
	v := s.cfg.Placement.View()
	if v.Standby() == nil || !v.Auth.Enabled() {
		return false, nil
	}
	var denied error
	if v.Standby().OwnUsers {
		denied = status.Error(codes.FailedPrecondition,
			"kvd: cannot copy the source's users: that would disable authentication on a standby with its own users. Set keep_auth")
	} else {
		denied = s.cfg.CheckAuthDisable()
	}
	if req.KeepAuth {
		return denied != nil || !v.Standby().BeganWithoutAuth, nil
	}
	return false, denied
}

// Tell implements kvdpb.StandbyAdminServer.
func (s *Standby) Tell(ctx context.Context, req *kvdpb.StandbyTellRequest) (*kvdpb.StandbyStatus, error) {
	cmd := &kvdpb.StandbyCommand{Session: req.Session}
	var err error
	switch p, c := req.Progress, req.Comparison; {
	case req.Rollback != nil:
		req.Rollback.AtMs, err = time.Now().UnixMilli(), checkName("the rollback's report", req.Rollback.Etcd+req.Rollback.Problem)
		if s.cfg.Placement.View().Level() < version.Level11 {
			err = status.Errorf(codes.FailedPrecondition, "kvd: a rollback's report needs cluster compatibility level %d", version.Level11)
		}
		cmd.Step = &kvdpb.StandbyCommand_Rollback{Rollback: req.Rollback}
	case p != nil && c == nil:
		p.AtMs, err = time.Now().UnixMilli(), checkName("the progress report", p.Feeder+p.Phase)
		cmd.Step = &kvdpb.StandbyCommand_Progress{Progress: p}
	case c != nil && p == nil:
		c.AtMs = time.Now().UnixMilli()
		if len(c.Difference) > maxText {
			err = invalid("the difference is longer than %d bytes", maxText)
		}
		cmd.Step = &kvdpb.StandbyCommand_Comparison{Comparison: c}
	default:
		return nil, status.Error(codes.InvalidArgument, "kvd: the request must contain either progress or a comparison")
	}
	if err != nil {
		return nil, err
	}
	return s.change(ctx, cmd)
}

// Status implements kvdpb.StandbyAdminServer.
func (s *Standby) Status(ctx context.Context, _ *kvdpb.StandbyStatusRequest) (*kvdpb.StandbyStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	if err := s.cfg.Placement.Barrier(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable, "kvd: %v", err)
	}
	return s.now(), nil
}

// Keys implements kvdpb.StandbyAdminServer. It also works during a copy, so that the migration tool
// can compare the keys with the source's.
func (s *Standby) Keys(ctx context.Context, req *kvdpb.StandbyKeysRequest) (*kvdpb.StandbyKeysResponse, error) {
	if _, err := s.Status(ctx, nil); err != nil { // the view must include the last batch
		return nil, err
	}
	if err := s.checkSession(ctx, req.Session); err != nil {
		return nil, err
	}
	from := []byte{0}
	if len(req.After) > 0 {
		from = append(append(from[:0], req.After...), 0)
	}
	resp, size, full := &kvdpb.StandbyKeysResponse{}, 0, false
	query := &pb.RangeRequest{Key: from, RangeEnd: []byte{0}, KeysOnly: !req.Sums, Limit: maxKeysPerPage}
	query.Revision = s.cfg.Placement.View().Reached()
	err := s.cfg.StreamRange(auth.Exempt(ctx), query, func(chunk *pb.RangeResponse) error {
		for _, kv := range chunk.Kvs {
			if full = size >= maxPageBytes; full {
				return errPageFull
			}
			resp.Keys, size = append(resp.Keys, bytes.Clone(kv.Key)), size+len(kv.Key)
			if req.Sums {
				resp.Sums = append(resp.Sums, client.Sum(&etcdfile.KeyValue{
					Key: kv.Key, Value: kv.Value, Create: kv.CreateRevision, Mod: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
				}))
			}
		}
		resp.More = chunk.More
		return nil
	})
	if err != nil && !full {
		return nil, err
	}
	resp.More = resp.More || full
	return resp, nil
}

var errPageFull = errors.New("the page of keys is full")

// checkSession returns an error unless session is the standby's current replication session. If
// this member does not know the session yet, it catches up first, because the session may have just
// begun through another member.
func (s *Standby) checkSession(ctx context.Context, session uint64) error {
	if session > s.cfg.Placement.View().Standby().GetSession() {
		if _, err := s.Status(ctx, nil); err != nil {
			return err
		}
	}
	switch b := s.cfg.Placement.View().Standby(); {
	case b == nil:
		return status.Error(codes.FailedPrecondition, "kvd: the cluster is not a standby")
	case b.Session != session:
		return status.Errorf(codes.Aborted, "kvd: session %d is replicating to the standby, not session %d", b.Session, session)
	}
	return nil
}

// drainSessions waits until no write of an earlier session is in flight, and returns the highest
// revision of any shard.
func (s *Standby) drainSessions(ctx context.Context, session uint64) (newest int64, err error) {
	err = s.retry(ctx, session, func(ctx context.Context, v *clusterstate.View) error {
		newest, err = s.cfg.Router.WriteHistory(ctx, &router.History{Auth: v.Auth.Version(), Exact: v.Standby().Exact})
		return err
	})
	return newest, err
}

// Open implements kvdpb.StandbyAdminServer.
func (s *Standby) Open(ctx context.Context, req *kvdpb.StandbyOpenRequest) (*kvdpb.StandbyStatus, error) {
	if err := s.checkSession(ctx, req.Session); err != nil {
		return nil, err
	}
	b := s.cfg.Placement.View().Standby()
	// Start a new replication session, so that the standby rejects any further writes from the
	// caller's session. The Again flag makes this conditional: the current session must still
	// belong to the same client. If another client has begun a session in the meantime, perhaps to
	// abort the migration, its session stays active.
	fenced, err := s.Follow(ctx, &kvdpb.StandbyFollow{Source: b.GetSource(), Name: b.GetName(), Feeder: b.GetFeeder(), Again: true})
	if err != nil {
		return nil, err
	}
	// The new replication session's number must be the caller's session number plus one. Otherwise
	// another session has begun in between. That happens if the caller gave up on this cutover and
	// reopened the source cluster. A caller that has not given up retries after this error.
	session := fenced.GetStandby().GetSession()
	if session != req.Session+1 {
		return nil, status.Errorf(codes.Unavailable, "kvd: cannot open the standby: another session has begun since session %d", req.Session)
	}
	newest, err := s.drainSessions(ctx, session)
	if err != nil {
		return nil, err
	}
	if newest > req.Revision {
		return nil, status.Errorf(codes.FailedPrecondition,
			"kvd: the standby has only part of revision %d: replicate the rest first", newest)
	}
	opened, err := s.change(ctx, &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Open{
		Open: &kvdpb.StandbyOpen{Revision: req.Revision, AtMs: time.Now().UnixMilli()}}})
	if err != nil {
		return nil, err
	}
	s.cfg.Logger.Info("cutover complete: the standby is now a regular cluster",
		zap.Int64("revision", req.Revision), zap.String("source", b.GetName()))
	s.cfg.CaughtUp(ctx)
	return opened, nil
}
