package historycmd

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/feature/history/undotest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// undoServer implements the Undo service on an in-memory store.
type undoServer struct {
	kvdpb.UnimplementedUndoServer
	store *undotest.Store
	// older holds the methods that ignore range_start and with_leased, as older releases do.
	older map[string]bool
}

func (s *undoServer) request(method string, r *kvdpb.UndoRequest) history.Request {
	if s.older[method] {
		r.RangeStart, r.RangeEnd, r.WithLeased = nil, nil, true
	}
	return history.RequestOf(r)
}

func (s *undoServer) Plan(ctx context.Context, r *kvdpb.UndoRequest) (*kvdpb.UndoPlan, error) {
	return history.Look(ctx, s.store, s.request("Plan", r))
}

func (s *undoServer) Differences(r *kvdpb.UndoRequest, stream grpc.ServerStreamingServer[kvdpb.UndoDifferences]) error {
	return history.Differences(stream.Context(), s.store, history.RequestOf(r), func(d *history.Difference) error {
		return stream.Send(&kvdpb.UndoDifferences{Keys: []*kvdpb.UndoDifference{d.Message(0)}})
	})
}

func (s *undoServer) Write(r *kvdpb.UndoRequest, stream grpc.ServerStreamingServer[kvdpb.UndoProgress]) error {
	return history.Write(stream.Context(), s.store, s.request("Write", r), stream.Send)
}

// firstMinute is the time of revision 0. Each further revision is one minute later.
var firstMinute = time.Date(2026, 12, 23, 14, 0, 0, 0, time.UTC)

// minutes is a fake History service with one revision per minute.
type minutes struct {
	kvdpb.UnimplementedHistoryServer
	store *undotest.Store
}

// Versions returns one version per page.
func (m minutes) Versions(ctx context.Context, req *kvdpb.HistoryVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	v, err := m.store.LastVersion(ctx, req.Key, max(req.Before-1, 0))
	if v == nil {
		return &kvdpb.HistoryVersionsResponse{}, err
	}
	return &kvdpb.HistoryVersionsResponse{Versions: []*kvdpb.HistoryVersion{v}, Next: v.Moment.Revision}, nil
}

func (minutes) Resolve(_ context.Context, req *kvdpb.HistoryResolveRequest) (*kvdpb.HistoryResolveResponse, error) {
	revision := req.GetRevision()
	if revision == 0 {
		revision = int64(time.UnixMilli(req.GetUnixMillis()).Sub(firstMinute) / time.Minute)
	}
	if revision < 2 {
		return nil, status.Error(codes.OutOfRange, "kvd: history begins later")
	}
	at := firstMinute.Add(time.Duration(revision) * time.Minute).UnixMilli()
	return &kvdpb.HistoryResolveResponse{Moments: []*kvdpb.HistoryMoment{{Revision: revision, UnixMillis: at}}}, nil
}

// TestUndoOutputMatchesGoldenFiles compares the command's output with the scripts in testdata.
// Commands:
//
//	put [lease=N]     a line "key value" each, in one revision each
//	delete            a key on each line, in one revision
//	end lease=N       the lease ends
//	meanwhile         a line "key value" or "key" each, written or deleted when an undo is about to write
//	full keys=N       the store runs out of space after N more keys
//	older             a method that an older release serves from now on
//	kvctl [response=A]  a command line; without an answer it runs non-interactively
//	file              what --all has written
func TestUndoOutputMatchesGoldenFiles(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		store := undotest.New()
		listener := bufconn.Listen(1 << 20)
		server := grpc.NewServer()
		undo := &undoServer{store: store}
		kvdpb.RegisterUndoServer(server, undo)
		kvdpb.RegisterHistoryServer(server, minutes{store: store})
		go func() { _ = server.Serve(listener) }()
		t.Cleanup(server.Stop)
		conn, err := grpc.NewClient("passthrough:undo", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }))
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		all := filepath.Join(t.TempDir(), "all")
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			lease := int64(0)
			d.MaybeScanArgs(t, "lease", &lease)
			lines := strings.Split(d.Input, "\n")
			switch d.Cmd {
			case "put":
				store.Lives[lease] = struct{}{}
				for _, line := range lines {
					putLine(t, store, line, lease)
				}
			case "delete":
				store.Delete(lines...)
			case "end":
				delete(store.Lives, lease)
			case "meanwhile":
				store.Before = func() error {
					store.Before = nil
					for _, line := range lines {
						putLine(t, store, line, 0)
					}
					return nil
				}
			case "full":
				room := 0
				d.ScanArgs(t, "keys", &room)
				store.Before = func() error {
					if room--; room < 0 {
						store.Before = nil
						return rpctypes.ErrGRPCNoSpace
					}
					return nil
				}
			case "older":
				undo.older = map[string]bool{d.Input: true}
			case "file":
				text, err := os.ReadFile(all)
				require.NoError(t, err)
				return string(text)
			case "kvctl":
				answer := ""
				d.MaybeScanArgs(t, "answer", &answer)
				return runUndo(strings.ReplaceAll(d.Input, "FILE", all), answer, conn)
			default:
				t.Fatalf("%s: no command %s", d.Pos, d.Cmd)
			}
			return fmt.Sprintf("revision %d\n", store.Newest())
		})
	})
}

func putLine(t *testing.T, store *undotest.Store, line string, lease int64) {
	key, value, hasValue := strings.Cut(line, " ")
	if !hasValue {
		store.Delete(key)
		return
	}
	if strings.HasPrefix(value, `"`) {
		var err error
		value, err = strconv.Unquote(value)
		require.NoError(t, err)
	}
	store.Put(key, value, lease)
}

func runUndo(line, answer string, conn *grpc.ClientConn) string {
	var out bytes.Buffer
	u, cmd := undoCommand(&command.GlobalFlags{OutputFormat: "simple"}, func(cmd *cobra.Command) (grpc.ClientConnInterface, *clientv3.Client, error) {
		return conn, clientv3.NewCtxClient(cmd.Context()), nil
	})
	u.settleTime = 0
	u.person, u.now = answer != "", func() time.Time { return firstMinute.Add(time.Hour) }
	cmd.SilenceUsage = true
	args := strings.Fields(line)
	for i, arg := range args {
		args[i] = strings.Trim(arg, "'")
	}
	cmd.SetArgs(args[1:])
	cmd.SetIn(strings.NewReader(answer + "\n"))
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	_ = cmd.Execute() // the command prints its own error
	return strings.ReplaceAll(out.String(), "\n\n", "\n.\n")
}

// rejectingUndo responds as an older release does to a backup's key without the request's prefix.
type rejectingUndo struct{ undoCalls }

func (rejectingUndo) Plan(context.Context, *kvdpb.UndoRequest) (*kvdpb.UndoPlan, error) {
	return nil, status.Error(codes.InvalidArgument, `kvd: the key "/a" of the backup comes after "", or has another prefix`)
}

func TestUndoFromABackupNamesAnOlderRelease(t *testing.T) {
	u := &undoRun{client: rejectingUndo{}, req: &kvdpb.UndoRequest{Key: []byte("/a"), To: 2}}
	require.ErrorContains(t, u.run(t.Context()), "older release, which can free held locks")
}
