package historycmd

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/kvctl/backupcmd"
	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/migratecmd"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// undoCalls are the steps of an undo, as in kvdpb.UndoClient. They run in a member, or in kvctl for
// an undo into etcd.
type undoCalls interface {
	Plan(ctx context.Context, req *kvdpb.UndoRequest) (*kvdpb.UndoPlan, error)
	Differences(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoDifferences) error) error
	Write(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoProgress) error) error
}

// serverUndo implements undoCalls for an undo from the cluster's own history.
type serverUndo struct{ client kvdpb.UndoClient }

func (u serverUndo) Plan(ctx context.Context, req *kvdpb.UndoRequest) (*kvdpb.UndoPlan, error) {
	return u.client.Plan(ctx, req)
}

func (u serverUndo) Differences(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoDifferences) error) error {
	stream, err := u.client.Differences(ctx, req)
	if err != nil {
		return err
	}
	return receiveAll(stream.Recv, tell)
}

func (u serverUndo) Write(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoProgress) error) error {
	stream, err := u.client.Write(ctx, req)
	if err != nil {
		return err
	}
	return receiveAll(stream.Recv, tell)
}

// receiveAll passes all messages of a stream to tell.
func receiveAll[T any](receive func() (T, error), tell func(T) error) error {
	for {
		m, err := receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = tell(m)
		}
		if err != nil {
			return err
		}
	}
}

// undoRun holds the state of one run of `kvctl undo`.
type undoRun struct {
	client  undoCalls
	history kvdpb.HistoryClient
	req     *kvdpb.UndoRequest
	// to and until are the values of --to and --until. req holds the corresponding revisions.
	to, until string
	// from is the URL of the backup or standby to read, or empty to read the cluster's own history.
	from    string
	backup  backupcmd.ReadFlags
	standby migratecmd.StandbyFlags
	// reverses is the value of --reverses.
	reverses int64
	// etcd is set if kvctl itself plans and writes the undo. It is then also the client.
	etcd *etcdUndo
	// gaps are those of the standby in --from. A search in a backup never crosses lost revisions.
	gaps []*kvdpb.StandbyGap
	// settleTime is the constant settleTime, except in tests.
	settleTime time.Duration
	// untilStored is the revision that --until resolved to, if that revision has to be read from
	// the backup. Otherwise it is 0.
	untilStored int64
	// understood is the time that --to resolved to, formatted for display.
	understood string
	now        func() time.Time
	// all is the value of --all: a file that receives the complete list of keys.
	all                    string
	prefix, fromKey, exact bool
	dryRun, yes, asJSON    bool
	in                     io.Reader
	out, messages          io.Writer
	// person makes the command ask for confirmation even if its input is not a terminal. Tests set
	// this field.
	person bool
	// cli.InContext is the text " in context NAME" for the confirmation prompt, or empty if no
	// kvctl context is in use.
	inContext string
	// cluster identifies the cluster of the undo (the host cluster or a tenant) in the commands
	// that the output suggests.
	cluster textutil.CommandTarget
}

// asks reports whether the command can prompt a user for confirmation.
func (u *undoRun) asks() bool {
	f, ok := u.in.(*os.File)
	return u.person || ok && output.IsTerminal(f)
}

func (u *undoRun) run(ctx context.Context) error {
	if err := u.findPointsInTime(ctx); err != nil {
		return err
	}
	openEnded := u.req.Until == 0
	plan, err := u.plan(ctx)
	if err != nil {
		return err
	}
	// Use the same end revision as the plan, so that the undo writes exactly what the plan shows.
	u.req.Until = plan.Until
	if u.asJSON {
		err = output.WriteJSON(u.out, plan)
	} else {
		err = showPlan(u.out, u.req, plan, u.when(ctx, plan.To))
	}
	if err == nil && u.all != "" {
		err = u.writeAll(ctx)
	}
	if err != nil || u.dryRun || undoKeys(plan.Total) == 0 {
		return err
	}
	if !u.yes {
		if err := u.ask(ctx, plan); err != nil {
			return err
		}
		// The auth token may have expired while the user was reading the plan. The client logs in
		// again and retries only for unary calls, but the write is a stream. So make a unary call
		// first to refresh the token. If the login fails, the write reports the error.
		if u.etcd == nil {
			_, _ = u.history.Reach(ctx, &kvdpb.HistoryReachRequest{})
		}
	}
	return u.write(ctx, plan, openEnded && plan.Terminating > 0 && u.req.Namespace != "")
}

// plan requests the undo's plan, and checks that the member has understood the request.
func (u *undoRun) plan(ctx context.Context) (*kvdpb.UndoPlan, error) {
	req := u.sent()
	plan, err := u.client.Plan(ctx, req)
	// An older release rejects the backup's keys, because they lack the prefix from u.sent.
	if err != nil && !strings.Contains(status.Convert(err).Message(), "or has another prefix") {
		return nil, u.explain(err)
	}
	older := func(lack string) error {
		return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("the endpoint runs an older release, which "+lack))
	}
	switch {
	case len(u.req.RangeStart) > 0 && !plan.GetHasRange():
		return nil, older("does not support ranges: use an upgraded member")
	case len(req.RangeStart) > 0 && !plan.GetHasRange():
		return nil, older("can free held locks: use an upgraded member, or add --with-leased")
	case err != nil:
		return nil, u.explain(err)
	case plan.NoKeys && len(u.req.Key) > 0 && !u.exact:
		return plan, u.checkNoLongerKeys(ctx)
	}
	return plan, nil
}

// checkNoLongerKeys fails if the argument, which is not a key, is the prefix of other keys.
func (u *undoRun) checkNoLongerKeys(ctx context.Context) error {
	longer, err := u.client.Plan(ctx, &kvdpb.UndoRequest{Prefix: u.req.Key, To: u.req.To, Until: u.req.Until, DeletedOnly: true})
	switch {
	case status.Code(err) == codes.PermissionDenied: // the user could not undo the prefix either
		return nil
	case err != nil:
		return u.explain(err)
	case longer.NoKeys:
		return nil
	}
	return cli.WithExitCode(cobrautl.ExitBadArgs,
		fmt.Errorf("%s is not a key, but other keys start with it: to undo those, add --prefix", output.FormatKey(u.req.Key)))
}

// sent returns the request to send. During a rolling upgrade, the plan and the write may go to
// different releases. An older release must change no key that a newer one would skip. So the keys
// are selected with fields that such a release ignores, and it sees a prefix without keys.
func (u *undoRun) sent() *kvdpb.UndoRequest {
	req := proto.CloneOf(u.req)
	if !req.WithLeased {
		req.RangeStart, req.RangeEnd = selectedRange(req)
		req.Key = nil
	}
	if len(req.RangeStart) > 0 {
		req.Prefix = append(commonPrefix(u.req), "\x00"+rand.Text()...)
	}
	return req
}

// selectedRange returns the keys that req selects, in the form of etcd's requests.
func selectedRange(req *kvdpb.UndoRequest) (key, end []byte) {
	switch {
	case len(req.RangeStart) > 0:
		return req.RangeStart, req.RangeEnd
	case len(req.Key) > 0:
		return req.Key, nil
	}
	op := clientv3.OpGet(string(req.Prefix), clientv3.WithPrefix())
	return op.KeyBytes(), op.RangeBytes()
}

// commonPrefix returns a new slice with a prefix of all keys that req selects.
func commonPrefix(req *kvdpb.UndoRequest) []byte {
	start, end := req.RangeStart, req.RangeEnd
	if len(start) == 0 {
		return slices.Concat(req.Key, req.Prefix) // only one is set
	}
	n := 0
	for n < min(len(start), len(end)) && start[n] == end[n] && string(end) != "\x00" {
		n++
	}
	return slices.Clone(start[:n])
}

// findPointsInTime resolves the times in --to and --until to revisions, except those that were
// resolved in a backup. Without a time, it searches for the deletion.
func (u *undoRun) findPointsInTime(ctx context.Context) error {
	if u.searches() {
		if err := u.findDeletion(ctx, clusterVersions(ctx, u.history)); err != nil {
			return u.explain(err)
		}
	}
	for _, one := range []struct {
		time, flag string
		revision   *int64
	}{{u.to, "--to-rev", &u.req.To}, {u.until, "--until-rev", &u.req.Until}} {
		if one.time == "" || *one.revision != 0 {
			continue
		}
		found, err := findPointInTime(ctx, u.history, one.time, one.flag, u.now())
		if err != nil {
			return u.explain(err)
		}
		if u.etcd != nil && u.etcd.behind > 0 && found.Revision >= u.etcd.store.Copy.Newest {
			return fmt.Errorf("cannot tell which revision was current at %s: the standby ends at revision %d, and is %s behind. "+
				"Wait until it has caught up, or use %s", one.time, u.etcd.store.Copy.Newest, output.FormatCount(u.etcd.behind, "revision"), one.flag)
		}
		*one.revision = found.Revision
		if one.revision == &u.req.To {
			u.understood = u.show(found)
		}
	}
	if (u.from == "" || u.etcd != nil) && u.req.Until != 0 && u.req.Until < u.req.To {
		return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--until is before --to"))
	}
	return nil
}

func (u *undoRun) show(m *kvdpb.HistoryMoment) string {
	return output.FormatTime(time.UnixMilli(m.UnixMillis).In(u.now().Location()))
}

// when formats the time of the target revision, if it is known. It is only informational.
func (u *undoRun) when(ctx context.Context, revision int64) string {
	if u.understood != "" || u.backup.Timeline != "" {
		return u.understood
	}
	resp, err := u.history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_Revision{Revision: revision}})
	if err != nil || len(resp.Moments) != 1 || resp.Moments[0].UnixMillis == 0 {
		return ""
	}
	return u.show(resp.Moments[0])
}

// errNotWritten is returned if the user does not confirm the plan.
var errNotWritten = errors.New("nothing was written")

func (u *undoRun) ask(ctx context.Context, plan *kvdpb.UndoPlan) error {
	defer output.PauseProgress()()
	if _, err := fmt.Fprintf(u.messages, "\nWrite %s%s? (yes/no) ", output.FormatCount(undoKeys(plan.Total), "key"), u.inContext); err != nil {
		return err
	}
	// Read the answer in a goroutine, so that the wait can end when ctx is canceled. With --from,
	// Ctrl-C cancels ctx instead of ending the process, and would not interrupt a blocked read.
	answered := make(chan string, 1)
	go func() {
		answer, _ := bufio.NewReader(u.in).ReadString('\n') // a read error counts as "no"
		answered <- answer
	}()
	answer := ""
	select {
	case answer = <-answered:
	case <-ctx.Done():
	}
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	}
	return errNotWritten
}

// writeAll writes one line for every key in the undo plan to the file named by --all.
func (u *undoRun) writeAll(ctx context.Context) (err error) {
	f, err := os.OpenFile(u.all, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	lines := bufio.NewWriter(f)
	err = u.client.Differences(ctx, u.sent(), func(some *kvdpb.UndoDifferences) error {
		for _, d := range some.Keys {
			line := changeNames[d.Change] + "\t" + output.FormatKey(d.Key)
			if d.Left != "" {
				line = "left\t" + output.FormatKey(d.Key) + "\t" + output.OneLine(d.Left)
			}
			if _, err := lines.WriteString(line + "\n"); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return u.explain(err)
	}
	return lines.Flush()
}

// explain converts a gRPC status to a readable error.
func (u *undoRun) explain(err error) error {
	switch {
	case status.Code(err) == codes.Unimplemented:
		return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("the endpoint does not support undo: it is not kvd, or runs an older release. "+
			"For etcd, add --from with a standby or its backup"))
	case errors.Is(err, rpctypes.ErrGRPCCompacted):
		return fmt.Errorf("history does not reach back that far: %s shows where it begins; use --from for older states (docs/past.md)",
			u.cluster.Command("status"))
	case errors.Is(err, rpctypes.ErrGRPCFutureRev):
		return errors.New("that revision is in the future")
	}
	return cli.ExplainError(err)
}
