package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// A cutover blocks the source's writes once the standby is at most near revisions behind a
	// revision that the source had within the last nearTime.
	near         = 2000
	nearTime     = time.Second
	pollInterval = 50 * time.Millisecond
)

// ErrNotSwitched means that the cutover was aborted and the source accepts writes again.
var ErrNotSwitched = errors.New("the cutover was aborted, and the source takes writes again")

// ErrClosed means that neither cluster accepts writes: the source is fenced, and the standby has
// not taken over yet. Call Abort to make the source writable again, or call Switch again to resume
// the cutover.
var ErrClosed = errors.New("the source's writes are stopped, and the standby does not accept writes yet")

// Step is a step of the cutover.
type Step string

// These are the steps of a cutover, in order. From the step Stopping until the cutover completes,
// clients cannot write.
const (
	Observing   Step = "observing"
	Approaching Step = "approaching"
	Comparing   Step = "comparing"
	Stopping    Step = "stopping"
	Finishing   Step = "finishing"
	Opening     Step = "opening"
)

// Turn configures a cutover.
type Turn struct {
	// Client is connected to the source.
	Client *clientv3.Client
	// MaxPause limits how long the cutover blocks writes. For a kvd source, the limit is extended
	// by the time that writes in flight get to finish (fence.Settling).
	MaxPause time.Duration
	// Uncompared skips the full comparison of both clusters' keys, which normally runs before
	// writes are blocked.
	Uncompared bool
	// ClientsMoved is the operator's confirmation that no client will use the source directly after
	// the cutover.
	ClientsMoved bool
	// HTTP reads the metrics of the source's members. It is required unless ClientsMoved is set or
	// a proxy is in use.
	HTTP *http.Client
	// OnStep is called when a step begins, and OnCompared with the comparison's progress. Both may
	// be nil.
	OnStep     func(Step)
	OnCompared func(Compared)
}

func (t *Turn) step(s Step) {
	if t.OnStep != nil {
		t.OnStep(s)
	}
}

// Turned is the result of a cutover.
type Turned struct {
	// Revision is the source's last revision.
	Revision int64
	// Pause is how long writes were blocked.
	Pause time.Duration
	// SourceRenews is true if the source still accepts lease keep-alives. A client that keeps
	// sending them to the source does not notice that its lease expires in the new cluster.
	SourceRenews bool
}

// Switch cuts over from the source to the standby.
//
//  1. The replicator takes over the standby and waits until it has nearly caught up. All keys of
//     both sides are compared.
//  2. The source is fenced (package fence). From here on, clients cannot write.
//  3. The last writes and the changes to leases and users are copied. The number of keys and the
//     recently changed keys are compared.
//  4. The standby is opened for writes. This cannot be undone.
//
// If anything fails before step 4, the source accepts writes again. After step 4 the source stays
// fenced, so that no client keeps writing there unnoticed. An interrupted Switch resumes when it is
// called again.
//
// Switch returns ErrClients before step 1 if clients could stay behind at the source unnoticed, or
// after step 2 if a client has appeared in the meantime.
func (c *Replicator) Switch(ctx context.Context, turn Turn) (*Turned, error) {
	ctx = reqctx.AcceptStale(ctx) // an earlier attempt may have sealed the source
	incarnation, resumes, err := c.chooseClaim(ctx, turn.Client)
	if err != nil {
		return nil, err
	}
	can, err := fence.Capabilities(ctx, turn.Client)
	var idleAt int64
	if err == nil && !can.GetStopsReads() && !turn.ClientsMoved && !resumes {
		idleAt, err = c.checkClients(ctx, &turn, incarnation)
	}
	if err != nil {
		return nil, err
	}
	c.rereadLeases = true
	run, stop := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	running.Go(func() { stop(c.Run(run)) })
	defer running.Wait()
	defer stop(nil)
	maxPause, err := c.prepare(run, &turn)
	if cause := context.Cause(run); cause != nil {
		err = cause
	}
	if err != nil {
		return nil, err
	}
	short, cancel := context.WithTimeoutCause(ctx, maxPause, fmt.Errorf("the pause exceeded %v", maxPause))
	defer cancel()
	if !can.GetStopsReads() {
		// A lease that expires in a fenced etcd hinders a rollback. Without a proxy, this fails.
		_, _ = turn.Client.Revoke(short, clientv3.LeaseID(fence.ProxyLease(incarnation)))
	}
	turn.step(Stopping)
	began := time.Now()
	held, err := c.owner.Hold(short, turn.Client)
	closed := time.Now()
	if err == nil && idleAt != 0 {
		err = c.checkStillIdle(short, incarnation, idleAt, held.Revision)
	}
	if err == nil {
		turn.step(Finishing)
		defer context.AfterFunc(short, func() { stop(nil) })()
		err = c.await(run, func(now *kvdpb.StandbyStatus) bool { return now.Reached >= held.Revision })
	}
	stop(nil)
	running.Wait()
	turned := &Turned{SourceRenews: !can.GetStopsRenewals()}
	if err == nil {
		turned.Revision = held.Revision
		err = c.finish(short, &turn, held.Revision, closed.Add(fence.Notice))
	}
	if err != nil {
		if turned.Revision, err = c.giveUp(ctx, turn.Client, cmp.Or(context.Cause(short), err)); err != nil {
			return nil, err
		}
	}
	turned.Pause = time.Since(began)
	return turned, nil
}

// prepare runs the cutover steps that come before writes are blocked: catching up and comparing the
// keys. It returns how long writes may be blocked.
func (c *Replicator) prepare(ctx context.Context, turn *Turn) (maxPause time.Duration, err error) {
	turn.step(Approaching)
	if err := c.approach(ctx); err != nil {
		return 0, err
	}
	if !turn.Uncompared {
		turn.step(Comparing)
		done, err := Compare(ctx, c.cfg.Source, c.standby, 1, turn.OnCompared)
		if err == nil || Diverged(err) {
			_ = Record(ctx, c.conn, done, err) // only the standby's status depends on it
		}
		if err != nil {
			return 0, err
		}
	}
	kvd, err := fence.IsKvd(ctx, turn.Client)
	if err != nil || !kvd {
		return turn.MaxPause, err
	}
	return turn.MaxPause + fence.Settling, nil
}

// approach waits until the standby has the source's users and leases, and has almost caught up with
// the source.
func (c *Replicator) approach(ctx context.Context) error {
	goal, read := int64(0), time.Time{}
	return c.await(ctx, func(now *kvdpb.StandbyStatus) bool {
		if !c.connected.Load() {
			return false
		}
		if time.Since(read) > nearTime {
			revision, err := c.cfg.Source.Revision(ctx)
			if err != nil {
				return false
			}
			goal, read = revision, time.Now()
		}
		return !now.Copying && now.Standby.GetSession() == c.feeding() && now.Reached >= goal-near
	})
}

// await polls the standby's status until the function wanted returns true for it, or ctx ends.
func (c *Replicator) await(ctx context.Context, wanted func(*kvdpb.StandbyStatus) bool) error {
	for range timeutil.Every(ctx, pollInterval) {
		if now, err := c.admin().Status(ctx, &kvdpb.StandbyStatusRequest{}); err == nil && wanted(now) {
			return nil
		}
	}
	return context.Cause(ctx)
}

// Identity holds what is needed to recognize the fences of a current or former standby.
type Identity struct {
	Status    *kvdpb.StandbyStatus
	ClusterID uint64
}

// Identify reads a cluster's identity. It also works while a standby serves no keys.
func Identify(ctx context.Context, client *clientv3.Client) (id Identity, err error) {
	conn := client.ActiveConnection()
	err = new(source.Retrier).Do(ctx, "reading the migration's status", func(ctx context.Context) error {
		resp, err := etcdserverpb.NewAuthClient(conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
		if err == nil {
			id.ClusterID = resp.Header.GetClusterId()
			id.Status, err = kvdpb.NewStandbyAdminClient(conn).Status(ctx, &kvdpb.StandbyStatusRequest{})
		}
		return err
	})
	return id, err
}

// Owner describes the fences that the cluster may have raised on its source.
func (id Identity) Owner() fence.Owner {
	origin := Replaced(id.Status)
	record := cmp.Or(id.Status.GetStandby().GetFences(), origin.GetFences())
	recorded := func(claim uint64) bool { return slices.Contains(record.GetClaims(), claim) }
	// A fence from below level 7 names the cluster ID, because there was no incarnation ID.
	byClusterID := func(claim uint64) bool { return alarmid.Forward.Names(claim, id.ClusterID) }
	return fence.Owner{
		Earlier: func(claim uint64) bool {
			// Of several standbys with one cluster ID, only one can have completed the cutover.
			return recorded(claim) && alarmid.Forward.Names(claim, id.Status.GetIncarnation()) || origin != nil && byClusterID(claim)
		},
		Shared:    func(claim uint64) bool { return recorded(claim) || !record.GetComplete() && byClusterID(claim) },
		Unclaimed: origin != nil || !record.GetComplete(),
		// An older kvctl may have completed the cutover to another standby.
		UntilSealed: id.Status.GetStandby() != nil && len(record.GetClaims()) == 0,
	}
}

// chooseClaim prepares a cutover attempt. It returns the standby's incarnation ID, and whether an
// earlier attempt has left its fence. It fails, without changing anything, if the source belongs to
// another migration.
func (c *Replicator) chooseClaim(ctx context.Context, source *clientv3.Client) (incarnation uint64, resumes bool, _ error) {
	id, err := Identify(ctx, c.cfg.Standby)
	if err != nil {
		return 0, false, err
	}
	state, err := fence.Read(ctx, source)
	if err != nil {
		return 0, false, err
	}
	c.owner = id.Owner()
	if err := cmp.Or(c.owner.Check(state), fence.CheckUnreserved(ctx, source)); err != nil {
		return 0, false, fmt.Errorf("cannot cut over: %w", err)
	}
	c.owner.Claim = alarmid.Forward.Claim(id.Status.Incarnation, uint16(rand.Uint32()))
	return id.Status.Incarnation, state.Stands(), nil
}
