package cli

import (
	"context"
	"errors"
	"fmt"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/cli/parse"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// runFromBackup runs an undo whose earlier state is read from a backup.
func (u *undoRun) runFromBackup(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
	at, err := parse.Time(u.to, u.now())
	if err != nil {
		return exitcode.Wrap(cobrautl.ExitBadArgs, err)
	}
	u.backup.IntoTenant = true
	b, wanted, err := u.backup.Resolve(ctx, u.from, string(u.cluster), archive.Point{Time: at, Revision: u.req.To}, u.messages)
	if err != nil {
		return err
	}
	// The command that resumes an interrupted undo must read the same timeline.
	u.from, u.backup.Line = b.Where.String(), wanted.Catalog.Line.String()
	u.req.To, wanted.Prefix = wanted.Revision, commonPrefix(u.req)
	until, err := u.untilInBackup(ctx, wanted)
	if err != nil {
		return err
	}
	if !at.IsZero() {
		u.understood = output.Time(at)
	}
	fmt.Fprintf(u.messages, "Reading revision %d from the backup.\n", wanted.Revision)
	past, err := archive.ReadPast(ctx, wanted, cli.TempDir())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, past.Close()) }()
	calls := &backupUndo{client: kvdpb.NewUndoClient(conn), past: past, messages: u.messages}
	if u.client = calls; until == nil {
		return u.run(ctx)
	}
	later, err := archive.ReadPast(ctx, *until, cli.TempDir())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, later.Close()) }()
	present := &presentPages{ctx: ctx, kv: etcdserverpb.NewKVClient(conn), prefix: wanted.Prefix, revision: u.req.Until}
	calls.past = &keptSince{states: [3]cursor{{pager: past}, {pager: later}, {pager: present}}}
	return u.run(ctx)
}

// fromFlags returns the flags that select the same backup in a suggested command.
func (u *undoRun) fromFlags() string {
	if u.from == "" {
		return ""
	}
	flags := " --from " + output.ShellWord(u.from) + " --timeline " + u.backup.Line
	for _, path := range u.backup.Identities {
		flags += " --identity " + output.ShellWord(path)
	}
	return flags
}

// backupUndo implements undoCalls for `kvctl undo --from`, where the state to restore comes from a
// backup instead of the cluster's history.
type backupUndo struct {
	client   kvdpb.UndoClient
	past     pager
	messages io.Writer
}

func (u *backupUndo) Plan(ctx context.Context, req *kvdpb.UndoRequest, opts ...grpc.CallOption) (*kvdpb.UndoPlan, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	call, err := u.begin(ctx, kvdpb.UndoFromBackupRequest_PLAN, req, opts)
	if err != nil {
		return nil, err
	}
	m, err := call.answer()
	if k, ok := u.past.(*keptSince); ok && err == nil && k.kept > 0 {
		fmt.Fprintf(u.messages, "Left as it is: %s that changed again after --until.\n", output.Count(k.kept, "key"))
	}
	return m.GetPlan(), err
}

func (u *backupUndo) Differences(
	ctx context.Context, req *kvdpb.UndoRequest, opts ...grpc.CallOption,
) (grpc.ServerStreamingClient[kvdpb.UndoDifferences], error) {
	call, err := u.begin(ctx, kvdpb.UndoFromBackupRequest_DIFFERENCES, req, opts)
	return &answers[kvdpb.UndoDifferences]{call, (*kvdpb.UndoFromBackupResponse).GetDifferences}, err
}

func (u *backupUndo) Write(ctx context.Context, req *kvdpb.UndoRequest, opts ...grpc.CallOption) (grpc.ServerStreamingClient[kvdpb.UndoProgress], error) {
	call, err := u.begin(ctx, kvdpb.UndoFromBackupRequest_WRITE, req, opts)
	return &answers[kvdpb.UndoProgress]{call, (*kvdpb.UndoFromBackupResponse).GetProgress}, err
}

func (u *backupUndo) begin(ctx context.Context, step kvdpb.UndoFromBackupRequest_Step, req *kvdpb.UndoRequest, opts []grpc.CallOption) (*backupCall, error) {
	stream, err := u.client.FromBackup(ctx, opts...)
	if err != nil {
		return nil, err
	}
	call := &backupCall{stream, u.past}
	return call, call.send(&kvdpb.UndoFromBackupRequest{Step: step, Request: req})
}

// backupCall is a FromBackup stream, on which the server requests pages of the backup's keys.
type backupCall struct {
	grpc.BidiStreamingClient[kvdpb.UndoFromBackupRequest, kvdpb.UndoFromBackupResponse]
	past pager
}

func (c *backupCall) send(m *kvdpb.UndoFromBackupRequest) error {
	if err := c.Send(m); !errors.Is(err, io.EOF) {
		return err
	}
	return nil // the server has ended the call, and Recv returns the reason
}

// answer receives from the stream until it gets a message that is not a request for a page of keys,
// and returns that message. It responds to each page request with keys from the backup.
func (c *backupCall) answer() (*kvdpb.UndoFromBackupResponse, error) {
	for {
		m, err := c.Recv()
		if err != nil || m.GetWanted() == nil {
			return m, err
		}
		keys, err := c.past.Page(m.GetWanted().First)
		if err == nil {
			err = c.send(&kvdpb.UndoFromBackupRequest{Keys: keys})
		}
		if err != nil {
			return nil, err
		}
	}
}

// answers adapts a backupCall to a stream of responses of type T.
type answers[T any] struct {
	*backupCall
	of func(*kvdpb.UndoFromBackupResponse) *T
}

// Recv implements grpc.ServerStreamingClient.
func (a *answers[T]) Recv() (*T, error) {
	m, err := a.answer()
	if err != nil {
		return nil, err
	}
	return a.of(m), nil
}
