package historycmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// runFromBackup runs an undo whose earlier state is read from a backup.
func (u *undoRun) runFromBackup(ctx context.Context, client *clientv3.Client) (err error) {
	conn := client.ActiveConnection()
	at, err := cli.ParseTime(u.to, u.now())
	if err != nil {
		return cli.WithExitCode(cobrautl.ExitBadArgs, err)
	}
	u.backup.IntoTenant = true
	b, wanted, err := u.backup.Resolve(ctx, u.from, string(u.cluster), archive.Point{Time: at, Revision: u.req.To}, u.messages)
	_, probe := u.history.Reach(ctx, &kvdpb.HistoryReachRequest{})
	intoEtcd := status.Code(probe) == codes.Unimplemented || u.reverses != 0
	if err != nil && b != nil && intoEtcd {
		// The revisions after the end of the backup are read from etcd.
		if newest, failed := b.Resolve(ctx, archive.Point{}); failed == nil && newest.Revision < u.req.To {
			wanted, err = archive.Wanted{From: newest.From, Catalog: newest.Catalog, Revision: u.req.To}, nil
		}
	}
	if err != nil {
		return err
	}
	// The command that resumes an interrupted undo must read the same timeline.
	u.from, u.backup.Timeline = b.Where.String(), wanted.Catalog.Timeline.String()
	if intoEtcd {
		copied := history.Copy{Newest: wanted.Catalog.Newest(), Source: wanted.Catalog.Source(), Backup: true}
		u.etcd = &etcdUndo{store: &history.Etcd{Client: client, Copy: copied}}
	}
	if u.searches() {
		if err := u.findDeletionInBackup(ctx, wanted); err != nil {
			return u.explain(err)
		}
		wanted = archive.Wanted{From: wanted.From, Catalog: wanted.Catalog, Revision: u.req.To}
	}
	u.req.To, wanted.Prefix = wanted.Revision, commonPrefix(u.req)
	if !at.IsZero() {
		u.understood = output.FormatTime(at)
	}
	if intoEtcd {
		return u.runFromBackupIntoEtcd(ctx, wanted)
	}
	until, err := u.untilInBackup(ctx, wanted)
	if err != nil {
		return err
	}
	fmt.Fprintf(u.messages, "Reading revision %d from the backup.\n", wanted.Revision)
	past, err := archive.ReadPast(ctx, wanted, cli.TempDir())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, past.Close()) }()
	calls := &backupUndo{client: kvdpb.NewUndoClient(conn), past: past, messages: u.messages}
	u.client = calls
	if until == nil {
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

// fromFlags returns the flags that select the same backup or standby in a suggested command, with
// the given value for --reverses.
func (u *undoRun) fromFlags(reverses int64) string {
	if u.from == "" {
		return ""
	}
	flags := " --from " + output.ShellWord(u.from) + u.standby.String()
	if u.backup.Timeline != "" {
		flags += " --timeline " + u.backup.Timeline
	}
	if reverses != 0 {
		flags += fmt.Sprintf(" --reverses %d", reverses)
	}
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

func (u *backupUndo) Plan(ctx context.Context, req *kvdpb.UndoRequest) (plan *kvdpb.UndoPlan, _ error) {
	err := u.call(ctx, kvdpb.UndoFromBackupRequest_PLAN, req, func(m *kvdpb.UndoFromBackupResponse) error {
		plan = m.GetPlan()
		return nil
	})
	if k, ok := u.past.(*keptSince); ok && err == nil && k.kept > 0 {
		fmt.Fprintf(u.messages, "Left as it is: %s that changed again after --until.\n", output.FormatCount(k.kept, "key"))
	}
	return plan, err
}

func (u *backupUndo) Differences(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoDifferences) error) error {
	return u.call(ctx, kvdpb.UndoFromBackupRequest_DIFFERENCES, req, func(m *kvdpb.UndoFromBackupResponse) error { return tell(m.GetDifferences()) })
}

func (u *backupUndo) Write(ctx context.Context, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoProgress) error) error {
	return u.call(ctx, kvdpb.UndoFromBackupRequest_WRITE, req, func(m *kvdpb.UndoFromBackupResponse) error { return tell(m.GetProgress()) })
}

// call runs one step, and passes its results to tell.
func (u *backupUndo) call(
	ctx context.Context, step kvdpb.UndoFromBackupRequest_Step, req *kvdpb.UndoRequest, tell func(*kvdpb.UndoFromBackupResponse) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := u.client.FromBackup(ctx)
	if err != nil {
		return err
	}
	call := &backupCall{stream, u.past}
	if err := call.send(&kvdpb.UndoFromBackupRequest{Step: step, Request: req}); err != nil {
		return err
	}
	return receiveAll(call.response, tell)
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

// response receives from the stream until it gets a message that is not a request for a page of
// keys, and returns that message. It responds to each page request with keys from the backup.
func (c *backupCall) response() (*kvdpb.UndoFromBackupResponse, error) {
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

const (
	// presentKeys is the number of keys per Range request when the undo reads the current keys from
	// the cluster. mergedBytes is the approximate size of each page of keys to restore that kvctl
	// sends to the cluster.
	presentKeys = 200
	mergedBytes = 128 << 10
)

// pager returns keys in sorted order, one page per call. Page(true) starts again at the first key.
// archive.Past is an example.
type pager interface {
	Page(first bool) ([]*kvdpb.HistoryKey, error)
}

// untilInBackup locates the revision of --until in the backup. It returns nil if --until is not
// set, or if the cluster's own history still has that revision.
func (u *undoRun) untilInBackup(ctx context.Context, to archive.Wanted) (*archive.Wanted, error) {
	if u.until == "" && u.req.Until == 0 {
		return nil, nil
	}
	at, err := cli.ParseTime(u.until, u.now())
	if err != nil {
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, err)
	}
	reach, err := u.history.Reach(ctx, &kvdpb.HistoryReachRequest{})
	switch {
	case err != nil:
		return nil, u.explain(err)
	case u.until == "" && u.req.Until >= reach.Oldest.GetRevision(), u.until != "" && reach.Timed != nil && at.UnixMilli() >= reach.Timed.UnixMillis:
		return nil, nil
	}
	until, err := archive.Resolve(ctx, to.From, []*archive.Catalog{to.Catalog}, archive.Point{Time: at, Revision: u.req.Until})
	switch {
	case err != nil:
		return nil, fmt.Errorf("--until is older than the cluster's history, and cannot be read from the backup: %w", err)
	case until.Revision < to.Revision:
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--until is before --to"))
	}
	// The cluster's history no longer has the --until revision, so the request uses the cluster's
	// current revision as the end of the undo instead. Record that revision now, so that all steps
	// of the undo use the same one.
	until.Prefix, u.until, u.req.Until, u.untilStored = to.Prefix, "", reach.Newest.GetRevision(), until.Revision
	return &until, nil
}

// presentPages reads the keys with a prefix from the cluster, at one revision.
type presentPages struct {
	ctx          context.Context
	kv           etcdserverpb.KVClient
	prefix, next []byte
	revision     int64
}

// Page implements pager.
func (p *presentPages) Page(first bool) (keys []*kvdpb.HistoryKey, _ error) {
	if first {
		if p.next = p.prefix; len(p.next) == 0 {
			p.next = []byte{0}
		}
	}
	resp, err := p.kv.Range(p.ctx, &etcdserverpb.RangeRequest{
		Key: p.next, RangeEnd: []byte(clientv3.GetPrefixRangeEnd(string(p.prefix))), Revision: p.revision, Limit: presentKeys,
	}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	for _, kv := range resp.GetKvs() {
		p.next = append(slices.Clone(kv.Key), 0)
		keys = append(keys, &kvdpb.HistoryKey{
			Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
		})
	}
	return keys, err
}

// keptSince computes the state that an undo restores if --until is older than the cluster's
// history. A key that has changed since --until keeps its current value. Every other key gets the
// value that it had at --to.
type keptSince struct {
	// states holds three cursors over the keys: as of --to, as of --until, and as they are now.
	states [3]cursor
	// kept counts the keys that are left alone because they have changed since --until.
	kept int
}

type cursor struct {
	pager
	page  []*kvdpb.HistoryKey
	ended bool
}

// Page implements pager.
func (k *keptSince) Page(first bool) (keys []*kvdpb.HistoryKey, _ error) {
	if first {
		k.kept = 0
	}
	for size := 0; size < mergedBytes; first = false {
		row, err := k.next(first)
		if err != nil || row == [3]*kvdpb.HistoryKey{} {
			return keys, err
		}
		then, until, now := row[0], row[1], row[2]
		result := then
		if until.GetModRevision() != now.GetModRevision() || !bytes.Equal(until.GetValue(), now.GetValue()) {
			result = now
			if !sameValue(then, until) && !sameValue(then, now) {
				k.kept++
			}
		}
		if result != nil {
			keys, size = append(keys, result), size+len(result.Key)+len(result.Value)
		}
	}
	return keys, nil
}

func sameValue(a, b *kvdpb.HistoryKey) bool {
	return (a == nil) == (b == nil) && bytes.Equal(a.GetValue(), b.GetValue())
}

// next advances to the next key, and returns its versions at --to, at --until and now. An entry is
// nil if the key did not exist at that point.
func (k *keptSince) next(first bool) (row [3]*kvdpb.HistoryKey, err error) {
	var least []byte
	for i := range k.states {
		c := &k.states[i]
		if first || len(c.page) == 0 && !c.ended {
			if c.page, err = c.Page(first); err != nil {
				return row, err
			}
			c.ended = len(c.page) == 0
		}
		if !c.ended && (least == nil || bytes.Compare(c.page[0].Key, least) < 0) {
			least = c.page[0].Key
		}
	}
	for i := range k.states {
		if c := &k.states[i]; !c.ended && bytes.Equal(c.page[0].Key, least) {
			row[i], c.page = c.page[0], c.page[1:]
		}
	}
	return row, nil
}
