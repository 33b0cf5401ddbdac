package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Notice is the minimum time between blocking the source's writes (Raise) and allowing writes on
// the new cluster. It gives proxies time to notice the fence. Until they do, they may keep sending
// reads to the source.
const Notice = time.Second

// Held describes a source cluster whose writes are blocked by the fence.
type Held struct {
	// Revision is the source's last revision.
	Revision int64
	// ClusterID is the source's cluster ID.
	ClusterID uint64
}

// ErrKvd means that the source is a kvd cluster. To block its writes, call Hold
// instead of Raise.
var ErrKvd = errors.New("the source is kvd, whose alarms do not block every write: stop its writes with kvd's own mechanism")

// CorruptError means that members of the source already have a real CORRUPT alarm, as opposed to
// the alarm that a migration raises to block writes.
type CorruptError struct{ Members []uint64 }

func (e *CorruptError) Error() string {
	return fmt.Sprintf("the source already has the alarm CORRUPT for member %x: fix the cause, then disarm the alarm", e.Members[0])
}

// Raise blocks all writes and returns the last revision. It is idempotent. After an error the fence
// may or may not be active, so the caller must call Lift.
//
// If authentication is enabled, the client's user needs the root role.
func (o *Owner) Raise(ctx context.Context, client *clientv3.Client) (*Held, error) {
	f := fence{client: client}
	if err := f.refuseKvd(ctx); err != nil {
		return nil, err
	}
	if _, err := o.Acquire(ctx, client); err != nil {
		return nil, err
	}
	if err := f.prove(ctx); err != nil {
		return nil, err
	}
	return f.last(ctx)
}

// last reads the last revision of a source whose writes are stopped.
func (f *fence) last(ctx context.Context) (held *Held, err error) {
	err = retrier.Do(ctx, "reading the last revision", func(ctx context.Context) error {
		resp, err := etcdserverpb.NewKVClient(f.client.ActiveConnection()).
			Range(reqctx.AcceptStale(ctx), &etcdserverpb.RangeRequest{Key: scratch, CountOnly: true})
		if err == nil {
			held = &Held{Revision: resp.Header.Revision, ClusterID: resp.Header.ClusterId}
		}
		return err
	})
	return held, err
}

type fence struct{ client *clientv3.Client }

// retrier repeats requests without reporting their failures.
var retrier source.Retrier

func (f *fence) maintenance() etcdserverpb.MaintenanceClient {
	return etcdserverpb.NewMaintenanceClient(f.client.ActiveConnection())
}

func (f *fence) refuseKvd(ctx context.Context) error {
	return retrier.Do(ctx, "detecting whether the source is etcd or kvd", func(ctx context.Context) error {
		_, err := kvdpb.NewShardAdminClient(f.client.ActiveConnection()).List(ctx, &kvdpb.ShardListRequest{})
		if source.CodeOf(err) == codes.Unimplemented {
			return nil
		}
		if err == nil || source.Permanent(err) {
			return source.Final(ErrKvd)
		}
		return err
	})
}

func (f *fence) alarms(ctx context.Context) (alarms []*etcdserverpb.AlarmMember, err error) {
	err = retrier.Do(ctx, "reading alarms", func(ctx context.Context) error {
		resp, err := f.maintenance().Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_GET})
		if err == nil {
			alarms = resp.Alarms
		}
		return err
	})
	return alarms, err
}

// change activates or deactivates CORRUPT alarms, in the given order.
func (f *fence) change(ctx context.Context, action etcdserverpb.AlarmRequest_AlarmAction, members ...uint64) error {
	for _, member := range members {
		err := retrier.Do(ctx, "changing the fence alarm", func(ctx context.Context) error {
			_, err := f.maintenance().Alarm(ctx, &etcdserverpb.AlarmRequest{Action: action, MemberID: member, Alarm: etcdserverpb.AlarmType_CORRUPT})
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// scratch is the key that probe requests use. It is never actually written.
var scratch = []byte("\x00kvd/fence")

// prove sends a probe write and checks that the source rejects it. This detects a server that
// ignores the fence alarm.
func (f *fence) prove(ctx context.Context) error {
	return retrier.Do(ctx, "testing the fence", func(ctx context.Context) error {
		_, err := Writable(ctx, f.client)
		switch {
		case source.IsError(err, rpctypes.ErrGRPCCorrupt):
			return nil
		case err == nil:
			return source.Final(errors.New("the source accepts writes although the alarm CORRUPT is active"))
		}
		return err
	})
}

// Writable returns a cluster's revision if it accepts writes, and an error otherwise. It does not
// retry. It sends a transaction with a put whose condition is never true, so nothing is written.
func Writable(ctx context.Context, client *clientv3.Client) (revision int64, err error) {
	never := &etcdserverpb.Compare{
		Key: scratch, Target: etcdserverpb.Compare_VERSION, Result: etcdserverpb.Compare_LESS,
		TargetUnion: &etcdserverpb.Compare_Version{Version: 0},
	}
	put := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: &etcdserverpb.PutRequest{Key: scratch}}}
	resp, err := etcdserverpb.NewKVClient(client.ActiveConnection()).
		Txn(ctx, &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{never}, Success: []*etcdserverpb.RequestOp{put}})
	return resp.GetHeader().GetRevision(), err
}

// Settling is how long Hold waits after fencing a kvd source, so that writes in flight can finish.
// It is longer than the members' request timeout.
const Settling = 8 * time.Second

// Hold blocks the source's writes like Raise, but also accepts a kvd source. For kvd, it
// additionally waits for the duration Settling, so that writes in flight finish.
func (o *Owner) Hold(ctx context.Context, client *clientv3.Client) (*Held, error) {
	held, err := o.Raise(ctx, client)
	if !errors.Is(err, ErrKvd) {
		return held, err
	}
	f := fence{client: client}
	if _, err := o.Acquire(ctx, client); err != nil {
		return nil, err
	}
	if !timeutil.Sleep(ctx, Settling) {
		return nil, context.Cause(ctx)
	}
	// Test the fence only after the wait. An earlier probe write could reach a member that has not
	// applied the alarm yet.
	if err := f.prove(ctx); err != nil {
		return nil, err
	}
	return f.last(ctx)
}

// IsKvd reports whether a cluster is kvd.
func IsKvd(ctx context.Context, client *clientv3.Client) (bool, error) {
	err := (&fence{client: client}).refuseKvd(ctx)
	if errors.Is(err, ErrKvd) {
		return true, nil
	}
	return false, err
}

// Capabilities reports what the cluster rejects after Seal, besides writes. It returns nil for
// etcd, which rejects nothing else.
func Capabilities(ctx context.Context, client *clientv3.Client) (can *kvdpb.MigrationCapabilities, err error) {
	err = retrier.Do(ctx, "reading the capabilities", func(ctx context.Context) error {
		now, err := kvdpb.NewStandbyAdminClient(client.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
		can = now.GetCapabilities()
		if source.CodeOf(err) == codes.Unimplemented {
			return nil
		}
		return err
	})
	return can, err
}

// AllowRenewals undoes Seal, so that the cluster accepts lease keep-alives again. Writes
// stay blocked.
func AllowRenewals(ctx context.Context, client *clientv3.Client) error {
	return (&fence{client: client}).change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE, alarmid.Cutover)
}

// Seal records that another cluster may take over at any moment. It fails unless the fence has no
// other claim than the owner's and the cluster is still at the given revision. A sealed kvd cluster
// rejects lease keep-alives, linearizable reads and watches, and also writes through a member that
// has missed the fence.
//
// Call it as late as possible before another cluster takes over, so that clients can keep renewing
// their leases while writes are paused.
func (o *Owner) Seal(ctx context.Context, client *clientv3.Client, revision int64) error {
	f := fence{client: client}
	if err := f.change(ctx, etcdserverpb.AlarmRequest_ACTIVATE, alarmid.Cutover); err != nil {
		o.InFlight = true
		return err
	}
	s, err := Read(ctx, client)
	if err != nil {
		return err
	}
	if !s.Raised || !slices.Equal(s.Claims, []uint64{o.Claim}) {
		return errors.New("another command lifted or claimed the fence during the cutover")
	}
	held, err := f.last(ctx)
	if err == nil && held.Revision != revision {
		return fmt.Errorf("the fenced cluster advanced from revision %d to %d, for example because a member failed or recovered: "+
			"retry when all its members are healthy", revision, held.Revision)
	}
	return err
}
