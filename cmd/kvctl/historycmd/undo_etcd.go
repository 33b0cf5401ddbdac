package historycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// catchUpTimeout is how long an undo waits for a standby that lags, and catchUpPoll is how
	// often it asks the standby meanwhile.
	catchUpTimeout = 3 * time.Second
	catchUpPoll    = 50 * time.Millisecond
	// statusTimeout limits a request for the status of etcd or the standby.
	statusTimeout = 10 * time.Second
	// defaultQuota is the default of etcd's --quota-backend-bytes. Releases before 3.6 do not
	// report their quota.
	defaultQuota = 2 << 30
)

// clientURL matches the start of a list of endpoints, and no URL of a backup.
var clientURL = regexp.MustCompile(`^((https?|unixs?)://|[^/,]+:\d+(,|$))`)

// standbyEndpoints returns the endpoints in the value of --from, or nil if it names no standby.
func standbyEndpoints(from string) []string {
	if !clientURL.MatchString(from) {
		return nil
	}
	return strings.Split(from, ",")
}

// runFromStandby runs an undo whose earlier state is read from a standby of the cluster.
func (u *undoRun) runFromStandby(ctx context.Context, client, standby *clientv3.Client) error {
	if u.backup.Timeline != "" || len(u.backup.Identities) > 0 {
		return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--timeline and --identity need the URL of a backup in --from"))
	}
	u.history = kvdpb.NewHistoryClient(standby.ActiveConnection())
	u.etcd = &etcdUndo{store: &history.Etcd{Client: client, Copy: history.Copy{Read: history.StandbyReader(standby)}}}
	now, err := u.etcd.store.Txn(ctx, &pb.TxnRequest{})
	if err != nil {
		return u.explain(err)
	}
	record, reached, err := awaitStandby(ctx, standby, now.Header.Revision)
	if err != nil {
		return fmt.Errorf("--from %s: %w", output.OneLine(u.from), cli.ExplainError(err))
	}
	u.etcd.store.Copy.Source, u.etcd.store.Copy.Newest, u.gaps = record.GetSource(), reached, record.GetGaps()
	if u.etcd.behind = now.Header.Revision - reached; u.etcd.behind > 0 {
		fmt.Fprintf(u.messages, "The standby is %s behind. kvctl reads those from the cluster.\n", output.FormatCount(u.etcd.behind, "revision"))
	}
	return u.runIntoEtcd(ctx)
}

// awaitStandby gives a standby a moment to reach a revision. It returns the standby's record,
// or nil if the user may not read that, and the revision that it has reached.
func awaitStandby(ctx context.Context, standby *clientv3.Client, revision int64) (_ *kvdpb.Standby, reached int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	state, err := kvdpb.NewStandbyAdminClient(standby.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
	switch {
	case status.Code(err) == codes.PermissionDenied:
	case status.Code(err) == codes.Unimplemented, err == nil && (state.Standby == nil || state.Standby.Restore != nil):
		return nil, 0, errors.New("this is not a kvd standby: give the standby in --from, and its source in --endpoints")
	case err != nil:
		return nil, 0, err
	}
	for deadline := time.Now().Add(catchUpTimeout); ; timeutil.Sleep(ctx, catchUpPoll) {
		reach, err := kvdpb.NewHistoryClient(standby.ActiveConnection()).Reach(ctx, &kvdpb.HistoryReachRequest{})
		if reached = reach.GetNewest().GetRevision(); err != nil || reached >= revision || time.Now().After(deadline) {
			return state.GetStandby(), reached, err
		}
	}
}

// runFromBackupIntoEtcd runs an undo whose earlier state, to, is read from the backup of a standby.
func (u *undoRun) runFromBackupIntoEtcd(ctx context.Context, to archive.Wanted) (err error) {
	if u.until != "" {
		at, err := cli.ParseTime(u.until, u.now())
		if err != nil {
			return cli.WithExitCode(cobrautl.ExitBadArgs, err)
		}
		until, err := archive.Resolve(ctx, to.From, []*archive.Catalog{to.Catalog}, archive.Point{Time: at})
		if err != nil {
			return fmt.Errorf("--until: %w", err)
		}
		u.req.Until = until.Revision
	}
	states := &backupStates{backup: to, idle: map[backupState][]*archive.Past{}}
	defer func() { err = errors.Join(err, states.close()) }()
	u.etcd.store.Copy.Read = states.keys
	return u.runIntoEtcd(ctx)
}

// runIntoEtcd checks that the history belongs to the cluster, and runs the undo.
func (u *undoRun) runIntoEtcd(ctx context.Context) error {
	if u.req.WrittenByUndo {
		return cli.WithExitCode(cobrautl.ExitBadArgs,
			errors.New("--written-by-undo needs kvd's record of writers: reverse this undo with the command that it has printed"))
	}
	if err := u.etcd.store.Verify(ctx, history.RequestOf(u.req)); err != nil {
		return u.explain(err)
	}
	u.client, u.etcd.reverses = u.etcd, u.reverses
	return u.run(ctx)
}

// backupStates reads the states of a backup. It keeps them in temporary files, because an undo
// reads each several times. It is not safe for concurrent use.
type backupStates struct {
	backup archive.Wanted
	// idle holds the states that no reader is using.
	idle map[backupState][]*archive.Past
}

type backupState struct {
	prefix   string
	revision int64
}

// keys is a history.KeyReader.
func (b *backupStates) keys(ctx context.Context, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		state := backupState{string(commonPrefix(&kvdpb.UndoRequest{RangeStart: key, RangeEnd: end})), revision}
		past, err := b.take(ctx, state)
		if err != nil {
			yield(nil, err)
			return
		}
		defer func() { b.idle[state] = append(b.idle[state], past) }()
		span := keyspace.UserSpan(key, end)
		for kv, err := range history.Pages(past.Page) {
			if (err != nil || span.Contains(keyspace.User(kv.Key))) && !yield(kv, err) {
				return
			}
		}
	}
}

func (b *backupStates) take(ctx context.Context, state backupState) (*archive.Past, error) {
	if state.revision > b.backup.Catalog.Newest() {
		return nil, rpctypes.ErrGRPCCompacted
	}
	if idle := b.idle[state]; len(idle) > 0 {
		b.idle[state] = idle[1:]
		return idle[0], nil
	}
	wanted := archive.Wanted{From: b.backup.From, Catalog: b.backup.Catalog, Revision: state.revision, Prefix: []byte(state.prefix)}
	return archive.ReadPast(ctx, wanted, cli.TempDir())
}

func (b *backupStates) close() (err error) {
	for _, idle := range b.idle {
		for _, past := range idle {
			err = errors.Join(err, past.Close())
		}
	}
	return err
}

// etcdUndo implements undoCalls in kvctl, with etcd's API.
type etcdUndo struct {
	store *history.Etcd
	// reverses is the value of --reverses.
	reverses int64
	// behind is the number of revisions that a standby lacked when the command began.
	behind int64
	// begun is etcd's revision before the first write, or 0 until that write.
	begun int64
}

func (e *etcdUndo) request(req *kvdpb.UndoRequest) history.Request {
	r := history.RequestOf(req)
	r.Reverses, r.EtcdLimits = e.reverses, true
	return r
}

func (e *etcdUndo) Plan(ctx context.Context, req *kvdpb.UndoRequest) (*kvdpb.UndoPlan, error) {
	plan, err := history.Look(ctx, e.store, e.request(req))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	// The user may lack the permission for the status, and a write fails safely without the
	// warning.
	state, _ := pb.NewMaintenanceClient(e.store.Client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	quota := cmp.Or(state.GetDbSizeQuota(), defaultQuota)
	if full := strings.Contains(strings.Join(state.GetErrors(), " "), pb.AlarmType_NOSPACE.String()); full || state.GetDbSize()+plan.Bytes > quota/10*9 {
		plan.Warnings = append(plan.Warnings, &kvdpb.UndoNote{Text: fmt.Sprintf(
			"etcd may reject the writes with %q: its database has %s, and the undo adds %s. Check its quota and its alarms",
			rpctypes.ErrorDesc(rpctypes.ErrGRPCNoSpace), output.FormatSize(state.GetDbSize()), output.FormatSize(plan.Bytes))})
	}
	return plan, nil
}

func (e *etcdUndo) Differences(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoDifferences) error) error {
	return history.SendDifferences(ctx, e.store, e.request(req), tell)
}

func (e *etcdUndo) Write(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoProgress) error) error {
	if e.begun == 0 {
		now, err := e.store.Txn(ctx, &pb.TxnRequest{})
		if err != nil {
			return err
		}
		e.begun = now.Header.Revision
	}
	return history.Write(ctx, e.store, e.request(req), tell)
}
