package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
)

// healthInterval is how long a member must have been connected to count as healthy for a membership
// change. It is the same as in etcd.
const healthInterval = 5 * time.Second

// Membership adds, removes, updates and promotes members, following etcd's rules. It first checks a
// change against what this member can see locally; the placement group may still reject the change.
// It implements api.Membership.
type Membership struct {
	self      uint64
	cfg       *config.Config
	mesh      Mesh
	placement *placement.Node
	hooks     *hooks
	log       *zap.Logger
	fail      func(error)
	// started is when this run of the member began.
	started time.Time

	removeOnce sync.Once
	removed    chan struct{}
	excluded   atomic.Bool
}

func newMembership(c *Cluster) *Membership {
	return &Membership{
		self: c.Identity.Member, cfg: c.Config, mesh: c.Mesh, placement: c.Placement, hooks: &c.hooks,
		log: c.Log, fail: c.Fail, started: time.Now(), removed: make(chan struct{}),
	}
}

// MarkRemoved stops this member, which has learned that it is no longer part of the cluster.
func (s *Membership) MarkRemoved() {
	s.removeOnce.Do(func() {
		close(s.removed)
		s.log.Warn("this member was removed from the cluster; shutting down")
		s.fail(joining.ErrRemoved)
	})
}

// Removed returns a channel that is closed once this member has learned that it was removed from
// the cluster.
func (s *Membership) Removed() <-chan struct{} { return s.removed }

// Excluded reports whether this member has no leader only because it was removed while it was down.
// Such a member runs until its replicas have been replaced.
func (s *Membership) Excluded() bool { return s.excluded.Load() }

// SetExcluded sets the result of Excluded.
func (s *Membership) SetExcluded(excluded bool) {
	if !s.excluded.Swap(excluded) && excluded {
		s.log.Warn("this member was removed from the cluster and serves no clients; it exits once its replicas have been replaced")
	}
}

// connections returns the time at which each member connected, including this member.
func (s *Membership) connections() map[uint64]time.Time {
	since := map[uint64]time.Time{s.self: {}}
	for _, p := range s.mesh.Peers() {
		if p.Connected {
			since[p.Member] = p.Since
		}
	}
	return since
}

// health determines which members count as healthy for a membership change. As in etcd, a member is
// healthy if it has been connected for healthInterval. Once this member has been running for
// healthInterval, a recently connected member that has caught up is healthy too, so that a
// replacement member is usable at once.
func (s *Membership) health(ctx context.Context) placement.Health {
	h := placement.Health{Self: s.self, Connected: s.connections(), HealthyBefore: time.Now().Add(-healthInterval)}
	if s.started.After(h.HealthyBefore) {
		return h
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for id, since := range maps.Clone(h.Connected) {
		if since.Before(h.HealthyBefore) {
			continue
		}
		wg.Go(func() {
			if s.placement.Ready(ctx, id) {
				mu.Lock()
				defer mu.Unlock()
				h.Connected[id] = s.started
			}
		})
	}
	wg.Wait()
	return h
}

// AddMember implements api.Membership.
func (s *Membership) AddMember(ctx context.Context, peerURLs []string, learner bool) (*kvdpb.Member, []*kvdpb.Member, error) {
	urls, err := types.NewURLs(peerURLs)
	if err != nil {
		return nil, nil, rpctypes.ErrGRPCMemberBadURLs
	}
	v := s.placement.View()
	if slices.ContainsFunc(s.placement.ListedMembers(), func(m *kvdpb.Member) bool {
		return v.Departs(m.Id) && joining.SharesURL(m.PeerUrls, urls.StringSlice())
	}) {
		return nil, nil, rpctypes.ErrGRPCPeerURLExist
	}
	if s.cfg.StrictReconfigCheck {
		if err := s.health(ctx).MayAdd(s.placement.Members(), learner); err != nil {
			return nil, nil, s.reject("add", 0, err)
		}
	}
	added := &kvdpb.Member{Id: placement.MemberID(urls.StringSlice(), time.Now()), PeerUrls: urls.StringSlice(), Learner: learner}
	all, err := s.placement.AddMember(ctx, added, uint64(s.cfg.MaxLearners))
	return added, all, err
}

// RemoveMember implements api.Membership.
func (s *Membership) RemoveMember(ctx context.Context, id uint64) ([]*kvdpb.Member, error) {
	if !s.cfg.StrictReconfigCheck || s.placement.View().Departs(id) { // a removal in progress has passed its checks
		return s.remove(ctx, id, s.placement.RemoveMemberUnchecked)
	}
	if err := s.health(ctx).MayRemove(s.placement.Members(), id); err != nil {
		// The health check has rejected the removal. If shards also still need the member's
		// replicas, return that reason instead, because it is more useful to the operator.
		if refusal, failed := s.hooks.checkRemoval(ctx, id); failed == nil && refusal != nil {
			err = status.Error(codes.FailedPrecondition, "kvd: "+refusal.Why)
		}
		return nil, s.reject("remove", id, err)
	}
	all, err := s.remove(ctx, id, s.placement.RemoveMember)
	if status.Code(err) == codes.FailedPrecondition {
		return nil, s.reject("remove", id, err)
	}
	return all, err
}

// remove removes a member by calling the given function. A member that removes itself may never get
// a response, so learning that it has been removed counts as success.
func (s *Membership) remove(
	ctx context.Context, id uint64, remove func(context.Context, uint64) ([]*kvdpb.Member, error),
) (all []*kvdpb.Member, err error) {
	if id != s.self {
		return remove(ctx, id)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		all, err = remove(ctx, id)
	}()
	select {
	case <-done:
		if err == nil {
			return all, nil
		}
	case <-s.removed:
		cancel()
		<-done
	}
	select {
	case <-s.removed:
		others := slices.DeleteFunc(s.placement.ListedMembers(), func(m *kvdpb.Member) bool { return m.Id == id })
		return others, nil
	default:
		return nil, err
	}
}

// UpdateMember implements api.Membership.
func (s *Membership) UpdateMember(ctx context.Context, id uint64, peerURLs []string) ([]*kvdpb.Member, error) {
	urls, err := types.NewURLs(peerURLs)
	if err != nil {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	return s.placement.SetPeerURLs(ctx, id, urls.StringSlice())
}

// PromoteMember implements api.Membership.
func (s *Membership) PromoteMember(ctx context.Context, id uint64) ([]*kvdpb.Member, error) {
	if err := s.placement.Barrier(ctx); err != nil {
		return nil, err
	}
	switch known := s.placement.View().Member(id); {
	case known == nil:
		return nil, rpctypes.ErrGRPCMemberNotFound
	case !known.Learner:
		return s.placement.PromoteMember(ctx, id) // fails, or waits for the promotion in progress
	case !s.placement.Ready(ctx, id):
		return nil, rpctypes.ErrGRPCLearnerNotReady
	}
	if err := s.awaitInSync(ctx, id); err != nil {
		return nil, admission.WithAdvice(rpctypes.ErrGRPCLearnerNotReady,
			fmt.Sprintf("the learner has not received all its data: %v. Try again later. "+
				"If kvctl status shows no progress, check the learner's disk space and --quota-backend-bytes", err))
	}
	if s.cfg.StrictReconfigCheck {
		if err := s.health(ctx).MayPromote(s.placement.Members()); err != nil {
			return nil, s.reject("promote", id, err)
		}
	}
	return s.placement.PromoteMember(ctx, id)
}

// A promotion waits up to syncWait for the learner's data, but for no more than half of the
// caller's timeout. As in etcd, a learner of a small store can then be promoted as soon as it has
// started.
const (
	syncWait = 3 * time.Second
	syncPoll = 50 * time.Millisecond
)

// awaitInSync returns nil if a learner has its data, or receives it soon.
func (s *Membership) awaitInSync(ctx context.Context, learner uint64) error {
	wait := syncWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	for began := time.Now(); ; {
		if err := s.hooks.inSync(ctx, learner); err == nil || time.Since(began) >= wait || !timeutil.Sleep(ctx, syncPoll) {
			return err
		}
	}
}

func (s *Membership) reject(what string, id uint64, err error) error {
	s.log.Warn("rejecting member "+what+" request", zap.String("local-member-id", fmt.Sprintf("%x", s.self)),
		zap.String("requested-member-"+what+"-id", fmt.Sprintf("%x", id)), zap.Error(err))
	return err
}

// AuditOwnChange writes an audit log entry for a membership change that this member made on its
// own, without a client request. action is the name of the RPC with which a client would make the
// same change.
func (c *Cluster) AuditOwnChange(action string, member uint64) {
	logging.LogAudit(context.Background(), c.Log, logging.AuditEntry{Action: "Cluster/" + action, Target: fmt.Sprintf("%x", member), Member: c.Config.Name})
}
