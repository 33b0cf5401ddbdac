package applier

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3alarm"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/adopt/etcddir"
)

// minLeaseTTL is etcd's minimum TTL with its default election timeout, in seconds.
const minLeaseTTL = 2

// RunIfChild replays and exits if this process is the child of etcddir.Replay. Otherwise it
// returns. A program that converts directories must call it first.
func RunIfChild() { etcddir.RunIfChild(run) }

// run implements etcddir.ApplyFunc. The process exits afterward, so a failure needs no cleanup.
func run(database string, next func() (*etcddir.Request, error)) error {
	entries, scope, err := readEntries(next)
	if err != nil {
		return err
	}
	// etcd reports failures such as a full disk only in the log, just before it exits.
	logger := zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "message"}), os.Stderr, zap.PanicLevel))
	config := backend.DefaultBackendConfig(logger)
	config.Path, config.BackendFreelistType = database, bbolt.FreelistMapType
	be := backend.New(config)
	cluster := membership.NewCluster(logger)
	// The lessor must exist before the store, which attaches keys to it. It is never promoted, so
	// no lease expires. It must store checkpoints, because a renewal is logged as one.
	lessor := lease.NewLessor(logger, be, cluster, lease.LessorConfig{MinLeaseTTL: minLeaseTTL, CheckpointPersist: true})
	store := mvcc.New(logger, scopedBackend{be, scope}, lessor, mvcc.StoreConfig{})
	tokens, err := auth.NewTokenProvider(logger, "", nil, 0)
	if err != nil {
		return err
	}
	users := auth.NewAuthStore(logger, schema.NewAuthBackend(logger, be), tokens, bcrypt.DefaultCost)
	alarms, err := v3alarm.NewAlarmStore(logger, schema.NewAlarmBackend(logger, be))
	if err != nil {
		return err
	}
	applier := apply.NewUberApplier(apply.ApplierOptions{
		Logger: logger, KV: store, AlarmStore: alarms, AuthStore: users, Lessor: lessor, Cluster: cluster, RaftStatus: noRaft{},
		Backend: be, WarningApplyDuration: time.Hour,
		// A write that exceeds the quota takes effect anyway. The alarm that follows is in the log.
		QuotaBackendBytesCfg: -1,
	})
	for _, e := range entries {
		r := e.request
		if r.Range != nil || r.Authenticate != nil {
			continue // changes nothing that is stored
		}
		result := applier.Apply(&apply.InternalRaftRequestWrapper{InternalRaftRequest: r, SkipRangeExecution: true}, membership.ApplyBoth)
		if olderEtcdMayAccept(r, result.Err, users, lessor) {
			return fmt.Errorf("%w: entry %d, from user %q: %w", etcddir.ErrStricter, e.index, r.Header.GetUsername(), result.Err)
		}
	}
	lessor.Stop()
	return errors.Join(store.Close(), be.Close())
}

// entry is a request and its index in the log.
type entry struct {
	index   uint64
	request *pb.InternalRaftRequest
}

// readEntries returns all requests and their scope.
func readEntries(next func() (*etcddir.Request, error)) (entries []entry, scope *etcddir.Scope, err error) {
	scope = etcddir.NewScope()
	for {
		e, err := next()
		if errors.Is(err, io.EOF) {
			return entries, scope, nil
		}
		r := &pb.InternalRaftRequest{}
		if err == nil {
			err = proto.Unmarshal(e.Data, r)
		}
		if err != nil {
			return nil, nil, fmt.Errorf("entry %d: %w", e.Index, err)
		}
		scope.Add(r)
		entries = append(entries, entry{e.Index, r})
	}
}

// noRaft supplies the fields of response headers, which nothing reads.
type noRaft struct{}

// MemberID implements apply.RaftStatusGetter.
func (noRaft) MemberID() types.ID { return 0 }

// Leader implements apply.RaftStatusGetter.
func (noRaft) Leader() types.ID { return 0 }

// CommittedIndex implements apply.RaftStatusGetter.
func (noRaft) CommittedIndex() uint64 { return 0 }

// AppliedIndex implements apply.RaftStatusGetter.
func (noRaft) AppliedIndex() uint64 { return 0 }

// Term implements apply.RaftStatusGetter.
func (noRaft) Term() uint64 { return 0 }

// olderEtcdMayAccept reports whether a request failed only a check that older patch releases lack.
// The directory does not record the patch release, so the request may have been acknowledged.
func olderEtcdMayAccept(r *pb.InternalRaftRequest, err error, users auth.AuthStore, lessor lease.Lessor) bool {
	if r.AuthRoleGrantPermission != nil {
		return errors.Is(err, auth.ErrInvalidAuthMgmt) // an empty or inverted range
	}
	denied := errors.Is(err, auth.ErrPermissionDenied) || errors.Is(err, auth.ErrAuthOldRevision) || errors.Is(err, auth.ErrUserEmpty)
	if r.Txn == nil || !denied {
		return false
	}
	user := &auth.AuthInfo{Username: r.Header.GetUsername(), Revision: r.Header.GetAuthRevision()}
	checked := &pb.TxnRequest{Compare: r.Txn.Compare, Success: alwaysChecked(r.Txn.Success), Failure: alwaysChecked(r.Txn.Failure)}
	return apply.CheckTxnAuth(users, user, lessor, checked) == nil
}

// alwaysChecked returns the part of a transaction's branch that every release checks: no nested
// transactions, and puts without their lease and prev_kv.
func alwaysChecked(ops []*pb.RequestOp) (checked []*pb.RequestOp) {
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			op = &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: put.Key}}}
		}
		if op.GetRequestTxn() == nil {
			checked = append(checked, op)
		}
	}
	return checked
}
