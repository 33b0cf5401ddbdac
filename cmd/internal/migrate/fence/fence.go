package fence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/cmd/internal/migrate/internal/patience"
	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Notice is how long after Raise another cluster may take the source's place at the earliest: so
// long may proxies go on reading from the source without looking.
const Notice = time.Second

// Held is a source that takes no writes.
type Held struct {
	// Revision is the source's last one.
	Revision int64
	// ClusterID is the source's.
	ClusterID uint64
}

// ErrKvd tells that the source is kvd, which has no such fence.
var ErrKvd = errors.New("the source is kvd, whose alarms do not block every write: stop its writes with kvd's own mechanism")

// CorruptError tells that members of the source have the alarm CORRUPT already, for a reason of
// their own.
type CorruptError struct{ Members []uint64 }

func (e *CorruptError) Error() string {
	return fmt.Sprintf("the source already has the alarm CORRUPT for member %x: fix the cause, then disarm the alarm", e.Members[0])
}

// Raise stops all writes and tells the last revision. It may be called again while the fence
// stands, with the same answer. Whoever gets an error does not know whether it stands, and calls
// Lift.
//
// The client's user needs the role root where auth is on.
func Raise(ctx context.Context, client *clientv3.Client) (*Held, error) {
	f := fence{client: client}
	if err := f.refuseKvd(ctx); err != nil {
		return nil, err
	}
	if err := f.raise(ctx); err != nil {
		return nil, err
	}
	return f.last(ctx)
}

// raise activates the alarm, unless the source has one of its own, and looks whether it works.
func (f *fence) raise(ctx context.Context) error {
	var others []uint64
	alarms, err := f.alarms(ctx)
	if err != nil {
		return err
	}
	for _, alarm := range alarms {
		if alarm.Alarm == etcdserverpb.AlarmType_CORRUPT && alarm.MemberID != alarmid.Fence {
			others = append(others, alarm.MemberID)
		}
	}
	if len(others) > 0 {
		return &CorruptError{Members: others}
	}
	if err := f.change(ctx, etcdserverpb.AlarmRequest_ACTIVATE); err != nil {
		return err
	}
	return f.prove(ctx)
}

// last reads the last revision of a source whose writes are stopped.
func (f *fence) last(ctx context.Context) (held *Held, err error) {
	err = f.patience().Do(ctx, "reading the last revision", func(ctx context.Context) error {
		resp, err := etcdserverpb.NewKVClient(f.client.ActiveConnection()).
			Range(ctx, &etcdserverpb.RangeRequest{Key: scratch, CountOnly: true})
		if err == nil {
			held = &Held{Revision: resp.Header.Revision, ClusterID: resp.Header.ClusterId}
		}
		return err
	})
	return held, err
}

// Lift lets writes through again. It does nothing where no fence stands.
func Lift(ctx context.Context, client *clientv3.Client) error {
	f := fence{client: client}
	return f.change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE)
}

// Stands tells whether a fence stands, whoever raised it.
func Stands(ctx context.Context, client *clientv3.Client) (bool, error) {
	alarms, err := (&fence{client: client}).alarms(ctx)
	for _, alarm := range alarms {
		if alarm.Alarm == etcdserverpb.AlarmType_CORRUPT && alarm.MemberID == alarmid.Fence {
			return true, err
		}
	}
	return false, err
}

type fence struct{ client *clientv3.Client }

func (f *fence) patience() *patience.Patience { return &patience.Patience{Server: "the source"} }

func (f *fence) maintenance() etcdserverpb.MaintenanceClient {
	return etcdserverpb.NewMaintenanceClient(f.client.ActiveConnection())
}

func (f *fence) refuseKvd(ctx context.Context) error {
	return f.patience().Do(ctx, "detecting whether the source is etcd or kvd", func(ctx context.Context) error {
		_, err := kvdpb.NewShardAdminClient(f.client.ActiveConnection()).List(ctx, &kvdpb.ShardListRequest{})
		if patience.CodeOf(err) == codes.Unimplemented {
			return nil
		}
		if err == nil || patience.ForGood(err) {
			return patience.Final(ErrKvd)
		}
		return err
	})
}

func (f *fence) alarms(ctx context.Context) (alarms []*etcdserverpb.AlarmMember, err error) {
	err = f.patience().Do(ctx, "reading alarms", func(ctx context.Context) error {
		resp, err := f.maintenance().Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_GET})
		if err == nil {
			alarms = resp.Alarms
		}
		return err
	})
	return alarms, err
}

func (f *fence) change(ctx context.Context, action etcdserverpb.AlarmRequest_AlarmAction) error {
	return f.patience().Do(ctx, "changing the fence alarm", func(ctx context.Context) error {
		_, err := f.maintenance().Alarm(ctx, &etcdserverpb.AlarmRequest{Action: action, MemberID: alarmid.Fence, Alarm: etcdserverpb.AlarmType_CORRUPT})
		return err
	})
}

// scratch is a key that nothing is ever written to.
var scratch = []byte("\x00kvd/fence")

// prove expects that a write is refused: so no server is trusted to know the alarm that does not.
func (f *fence) prove(ctx context.Context) error {
	return f.patience().Do(ctx, "testing the fence", func(ctx context.Context) error {
		_, err := Writable(ctx, f.client)
		switch {
		case patience.Is(err, rpctypes.ErrGRPCCorrupt):
			return nil
		case err == nil:
			return patience.Final(errors.New("the source accepts writes although the alarm CORRUPT is active"))
		}
		return err
	})
}

// Writable asks once whether a cluster takes writes, and returns its revision if it does. It sends
// a transaction that would write, if its condition could ever hold.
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
