package historycmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewGetCommand wraps etcdctl's get command so that it can also read compacted revisions.
//
// etcdctl's command parses its flags, calls etcd's KV service and prints the result in one of six
// formats, and none of these steps can be called separately. So to read history, kvctl points the
// command at a private socket. That socket serves the KV API from kvd's History service.
func NewGetCommand(global *command.GlobalFlags) *cobra.Command {
	get := command.NewGetCommand()
	var at string
	get.Flags().StringVar(&at, "at", "", "read the state at this time, such as 14:05 or 10m")
	get.Long = `Gets a key or a range of keys. With --at or --rev, it reads an earlier state, as far back as history reaches (see kvctl
status). A compacted state needs the root role. The time and revision that were read are printed to standard error.

` + cli.TimeHelp
	get.Example = `  kvctl get --prefix /registry/apps/ --at 14:05
  kvctl get /registry/secrets/prod/db --at 10m`
	now := get.Run
	get.Run = func(cmd *cobra.Command, args []string) {
		if !cmd.Flags().Changed("at") && !cmd.Flags().Changed("rev") {
			now(cmd, args)
			return
		}
		if err := getPast(cmd, global, at, func() { now(cmd, args) }); err != nil {
			cobrautl.ExitWithError(cli.ExitCodeOf(err), err)
		}
	}
	return get
}

// getPast runs etcdctl's get command (the function get) against the earlier revision that --at or
// --rev selects.
func getPast(cmd *cobra.Command, global *command.GlobalFlags, at string, get func()) error {
	rev := cmd.Flag("rev")
	if at != "" && rev.Changed {
		return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--at and --rev cannot be combined: give one"))
	}
	client, err := cli.ConnectQuietly(cmd, global)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
	defer cancel()
	history := kvdpb.NewHistoryClient(client.ActiveConnection())
	var m *kvdpb.HistoryMoment
	if at != "" {
		m, err = findPointInTime(ctx, history, at, "--rev", time.Now())
	} else {
		m, err = compactedPointInTime(ctx, history, rev.Value.String())
	}
	switch {
	case status.Code(err) == codes.Unimplemented:
		return cli.WithExitCode(cobrautl.ExitBadFeature, errNoHistory)
	case err != nil:
		return cli.ExplainError(err)
	case m == nil:
		get()
		return nil
	}
	words := fmt.Sprintf("revision %d", m.Revision)
	if m.UnixMillis > 0 {
		words = fmt.Sprintf("%s, %s", output.FormatTime(time.UnixMilli(m.UnixMillis)), words)
	}
	if _, err := fmt.Fprintf(cmd.ErrOrStderr(), "As of %s:\n", words); err != nil {
		return err
	}
	if err := rev.Value.Set(strconv.FormatInt(m.Revision, 10)); err != nil {
		return fmt.Errorf("read revision %d: %w", m.Revision, err)
	}
	return throughSocket(cmd, global, &pastKV{client: client, history: history}, get)
}

// compactedPointInTime returns the revision and its timestamp if the revision is compacted but
// still retained, so that only kvd's History service can read it. Otherwise it returns nil, and the
// read goes to etcd's API.
func compactedPointInTime(ctx context.Context, history kvdpb.HistoryClient, text string) (*kvdpb.HistoryMoment, error) {
	revision, err := strconv.ParseInt(text, 10, 64)
	if err != nil || revision <= 0 {
		return nil, nil
	}
	reach, err := history.Reach(ctx, &kvdpb.HistoryReachRequest{})
	if err != nil || revision >= reach.CompactRevision || revision < reach.Oldest.GetRevision() {
		return nil, nil
	}
	resp, err := history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_Revision{Revision: revision}})
	if err != nil || len(resp.Moments) == 0 {
		return nil, err
	}
	return resp.Moments[0], nil
}

// throughSocket serves kv on a temporary Unix socket, and calls work with that socket as the only
// endpoint in the global flags.
func throughSocket(cmd *cobra.Command, global *command.GlobalFlags, kv *pastKV, work func()) error {
	dir, err := os.MkdirTemp(cli.TempDir(), "kvctl-")
	if err != nil {
		return fmt.Errorf("cannot create a temporary directory; set TMPDIR to a writable one: %w", err)
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		return fmt.Errorf("open a socket: %w", err)
	}
	// Remove the socket file as soon as etcdctl's command has connected, because that command may
	// exit the process without running deferred calls.
	kv.connected = func() { _ = os.RemoveAll(dir) }
	server := grpc.NewServer()
	pb.RegisterKVServer(server, kv)
	go func() { _ = server.Serve(l) }() // Serve returns when Stop is called
	defer server.Stop()
	was := *global
	defer func() { *global = was }()
	if err := cli.Redirect(cmd, global, "unix://"+socket); err != nil {
		return err
	}
	work()
	return nil
}

// pastKV is a KV service that serves range requests from kvd's History service.
type pastKV struct {
	pb.UnimplementedKVServer
	client    *clientv3.Client
	history   kvdpb.HistoryClient
	connected func()
}

// RangeStream implements pb.KVServer. It sends the whole result in one message, because etcdctl
// collects all messages before printing anyway.
func (s *pastKV) RangeStream(r *pb.RangeRequest, stream grpc.ServerStreamingServer[pb.RangeStreamResponse]) error {
	resp, err := s.Range(stream.Context(), r)
	if err != nil {
		return err
	}
	return stream.Send(&pb.RangeStreamResponse{RangeResponse: resp})
}

// Range implements pb.KVServer.
func (s *pastKV) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	s.connected()
	stream, err := s.history.Range(ctx, &kvdpb.HistoryRangeRequest{
		Key: r.Key, RangeEnd: r.RangeEnd, Limit: r.Limit, Revision: r.Revision, KeysOnly: r.KeysOnly, CountOnly: r.CountOnly,
		SortOrder: kvdpb.HistoryRangeRequest_Order(r.SortOrder), SortTarget: kvdpb.HistoryRangeRequest_Target(r.SortTarget),
		MinModRevision: r.MinModRevision, MaxModRevision: r.MaxModRevision, MinCreateRevision: r.MinCreateRevision, MaxCreateRevision: r.MaxCreateRevision,
	})
	if err != nil {
		return nil, err
	}
	all := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: r.Revision}}
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		if err != nil {
			return nil, err
		}
		for _, k := range part.Kvs {
			all.Kvs = append(all.Kvs, &mvccpb.KeyValue{
				Key: k.Key, Value: k.Value, Lease: k.Lease, Version: k.Version, CreateRevision: k.CreateRevision, ModRevision: k.ModRevision,
			})
		}
		all.More, all.Count = part.More, part.Count
	}
}
