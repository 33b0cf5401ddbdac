package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.etcd.io/etcd/pkg/v3/flags"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/carry"
	"github.com/kvd-io/kvd/internal/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// With --tenant, a command connects to a socket of this process, and the host cluster forwards its
// connections to the tenant. So etcdctl's commands, which create their own clients, work unchanged.

const (
	tenantFlag = "tenant"
	// relayPrefix is the prefix of that socket's endpoint. It is an abstract Unix socket.
	relayPrefix = "unix:@tenant-"
)

// relayed reports whether the global flags point to a tenant relay.
func relayed(global *command.GlobalFlags) bool {
	return len(global.Endpoints) == 1 && strings.HasPrefix(global.Endpoints[0], relayPrefix)
}

// enterTenant starts a relay to the tenant and points the global flags at it, if --tenant is set.
func enterTenant(cmd *cobra.Command, global *command.GlobalFlags) error {
	flag := cmd.Flag(tenantFlag)
	if flag == nil || relayed(global) || cmd.Parent().Name() == tenantCommand {
		return nil
	}
	name := flag.Value.String()
	if name == "" {
		return checkEmptyTenant(cmd, flag)
	}
	if !canIdentifyPeer {
		return &codedError{cobrautl.ExitBadFeature, errors.New("--tenant requires Linux: pass the tenant's own URLs to --endpoints instead")}
	}
	config, err := reachedConfig(cmd, global)
	if err != nil {
		return err
	}
	r := &relay{tenant: name, config: *config}
	switch inside, err := r.try(cmd.Context(), global); {
	case err != nil:
		return explain(explainTenants(err))
	case inside:
		return nil
	}
	endpoint, err := r.listen(name)
	if err != nil {
		return err
	}
	return redirect(cmd, global, endpoint)
}

// relays holds the relays of this process by their endpoints.
var relays sync.Map

// listen serves a new socket and returns its endpoint, which includes the label.
func (r *relay) listen(label string) (endpoint string, err error) {
	endpoint = relayPrefix + label + "." + rand.Text()[:8]
	listener, err := net.Listen("unix", strings.TrimPrefix(endpoint, "unix:"))
	if err != nil {
		return "", fmt.Errorf("--tenant: %w", err)
	}
	relays.Store(endpoint, r)
	go r.serve(listener)
	return endpoint, nil
}

// directlyReachable reports whether each member of a tenant has its own URL that needs no
// credentials. kvctl's credentials are valid only for the host cluster.
func directlyReachable(ctx context.Context, client *clientv3.Client, members []*etcdserverpb.Member) bool {
	seen := map[string]bool{}
	for _, m := range members {
		if len(m.ClientURLs) == 0 {
			return false
		}
		for _, u := range m.ClientURLs {
			if seen[u] || !strings.HasPrefix(u, "http://") {
				return false
			}
			seen[u] = true
		}
	}
	auth, err := client.AuthStatus(ctx)
	return err == nil && !auth.Enabled
}

// relayToEach returns one endpoint for each member of the tenant that the global flags lead to.
func relayToEach(global *command.GlobalFlags, members []*etcdserverpb.Member) (endpoints []string, err error) {
	found, ok := relays.Load(global.Endpoints[0])
	if !ok {
		return nil, fmt.Errorf("%s is not an endpoint of this process", global.Endpoints[0])
	}
	for _, m := range members {
		one := *found.(*relay)
		one.member = m.ID
		endpoint, err := one.listen(fmt.Sprintf("%.40s.%.40s", one.tenant, url.PathEscape(m.Name)))
		if err != nil {
			return nil, err
		}
		endpoints = append(endpoints, endpoint)
	}
	return endpoints, nil
}

// moveTenantLeader transfers the leadership through whichever member the connection has reached.
func moveTenantLeader(ctx context.Context, client *clientv3.Client, global *command.GlobalFlags, to uint64) error {
	before, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	if err == nil {
		_, err = kvdpb.NewShardAdminClient(client.ActiveConnection()).MoveLeader(ctx, &kvdpb.MoveLeaderRequest{MemberId: to})
	}
	if err != nil {
		return rpctypes.Error(err)
	}
	command.NewPrinter(global.OutputFormat, global.IsHex).MoveLeader(before.Leader, to, &clientv3.MoveLeaderResponse{Header: before.Header})
	return nil
}

// redirect sets the global flags to a single endpoint without TLS or credentials, and keeps
// environment variables from overriding them.
func redirect(cmd *cobra.Command, global *command.GlobalFlags, endpoint string) error {
	global.Endpoints, global.Insecure, global.InsecureSkipVerify = []string{endpoint}, true, false
	global.User, global.Password, global.Token = "", "", ""
	global.TLS.CertFile, global.TLS.KeyFile, global.TLS.TrustedCAFile, global.TLS.ServerName = "", "", "", ""
	for _, name := range []string{"endpoints", "insecure-transport", "insecure-skip-tls-verify", "user", "password", "auth-jwt-token", "discovery-srv"} {
		flag := cmd.Flag(name)
		flag.Value, flag.Changed = pinnedValue{flag.Value}, false
	}
	for _, name := range []string{"cert", "key", "cacert"} { // etcdctl rejects these if they are set but empty
		cmd.Flag(name).Changed = false
		if err := os.Unsetenv(flags.FlagToEnv(etcdctlPrefix, name)); err != nil {
			return err
		}
	}
	return nil
}

// relay forwards local connections to a tenant through the host cluster.
type relay struct {
	tenant string
	// member is 0 for any member of the tenant.
	member uint64
	config clientv3.Config
}

type tenantStream = grpc.BidiStreamingClient[kvdpb.TenantConnectRequest, kvdpb.CarriedBytes]

func (r *relay) connect(ctx context.Context, client *clientv3.Client) (tenantStream, error) {
	stream, err := kvdpb.NewTenantAdminClient(client.ActiveConnection()).Connect(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(&kvdpb.TenantConnectRequest{Name: r.tenant, MemberId: r.member}) // Recv returns the error
	_, err = stream.Recv()
	return stream, err
}

// try checks that the tenant is reachable. inside reports that the endpoints already belong to the
// tenant, so that a suggested command also works for the tenant's own users. The client is closed
// afterwards, because etcdctl's commands set up gRPC's log, which must not be in use then.
func (r *relay) try(ctx context.Context, global *command.GlobalFlags) (inside bool, err error) {
	client, err := clientv3.New(r.config)
	if err != nil {
		return false, &codedError{cobrautl.ExitBadConnection, err}
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, reachTimeout(global))
	defer cancel()
	if _, err = r.connect(ctx, client); status.Code(err) == codes.Unimplemented {
		var header metadata.MD // stays empty if the call fails
		_, _ = etcdserverpb.NewClusterClient(client.ActiveConnection()).MemberList(ctx, &etcdserverpb.MemberListRequest{}, grpc.Header(&header))
		if slices.Contains(header.Get(suggest.TenantHeader), r.tenant) {
			return true, nil
		}
	}
	return false, err
}

// serve accepts and forwards connections until the process exits.
func (r *relay) serve(listener net.Listener) {
	first := sync.OnceValues(func() (*clientv3.Client, error) { return clientv3.New(r.config) })
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			if !ownProcess(conn) {
				return
			}
			client, err := first()
			if err != nil {
				return
			}
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			if stream, err := r.connect(ctx, client); err == nil {
				carry.Bytes(conn, func(b []byte) error { return stream.Send(&kvdpb.TenantConnectRequest{Data: b}) }, stream.Recv)
			}
		}()
	}
}
