package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// With --tenant, a command connects to a local socket of this process (the relay), which forwards
// the connections to the tenant through the host cluster. etcdctl's commands, which create their
// own clients, therefore work unchanged.

const (
	TenantFlag = "tenant"
	// relayPrefix is the prefix of the endpoint of the local socket that forwards to a tenant. It
	// is an abstract Unix socket.
	relayPrefix = "unix:@tenant-"
)

// Relayed reports whether the global flags point to the local socket that forwards connections to
// the tenant selected with --tenant.
func Relayed(global *command.GlobalFlags) bool {
	return len(global.Endpoints) == 1 && strings.HasPrefix(global.Endpoints[0], relayPrefix)
}

// EnterTenant opens a local socket that forwards connections to the selected tenant, and points the
// global flags at that socket. It does nothing if there is no tenant to enter, or the flags already
// lead there.
func EnterTenant(cmd *cobra.Command, global *command.GlobalFlags) error {
	name := string(SelectedCluster(cmd))
	if name == "" || Relayed(global) || scopeOf(cmd) != clusterScope {
		return nil
	}
	if !canIdentifyPeer {
		return WithExitCode(cobrautl.ExitBadFeature, errors.New("--tenant requires Linux: pass the tenant's own URLs to --endpoints instead"))
	}
	config, err := reachedConfig(cmd, global)
	if err != nil {
		return err
	}
	r := &relay{tenant: name, config: *config}
	switch inside, err := r.try(cmd.Context(), global); {
	case err != nil:
		return ExplainError(ExplainTenantError(err))
	case inside:
		return nil
	}
	endpoint, err := r.listen(name)
	if err != nil {
		return err
	}
	return Redirect(cmd, global, endpoint)
}

// relays maps the endpoint of each local socket that forwards to a tenant to its *relay.
var relays sync.Map

// listen opens a new local socket that forwards to the tenant, and returns its endpoint. label
// becomes part of the socket's name.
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

// RelayToEach opens one local forwarding socket for each member of the tenant selected with
// --tenant, and returns their endpoints.
func RelayToEach(global *command.GlobalFlags, members []*etcdserverpb.Member) (endpoints []string, err error) {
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

// Redirect sets the global flags to a single endpoint without TLS or credentials, and keeps
// environment variables from overriding them.
func Redirect(cmd *cobra.Command, global *command.GlobalFlags, endpoint string) error {
	global.Endpoints, global.Insecure, global.InsecureSkipVerify = []string{endpoint}, true, false
	global.User, global.Password, global.Token = "", "", ""
	global.TLS.CertFile, global.TLS.KeyFile, global.TLS.TrustedCAFile, global.TLS.ServerName = "", "", "", ""
	for _, name := range []string{"endpoints", "insecure-transport", "insecure-skip-tls-verify", "user", "password", "auth-jwt-token", "discovery-srv"} {
		flag := cmd.Flag(name)
		flag.Value, flag.Changed = pinnedValue{flag.Value}, false
	}
	for _, name := range []string{"cert", "key", "cacert"} { // etcdctl rejects these if they are set but empty
		cmd.Flag(name).Changed = false
		if err := hideFromEtcdctl(name); err != nil {
			return err
		}
	}
	return nil
}

// relay forwards local connections to a tenant through the host cluster.
type relay struct {
	tenant string
	// member is the ID of the tenant member to connect to, or 0 for any member.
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

// try checks that the tenant is reachable through the host cluster. The result inside is true if
// the endpoints already belong to that tenant, so that no forwarding is needed. kvctl suggests
// commands that contain --tenant, and this lets them work for users who connect directly to the
// tenant.
//
// try closes its client, because etcdctl's commands set gRPC's logger later, and gRPC must not be
// in use at that time.
func (r *relay) try(ctx context.Context, global *command.GlobalFlags) (inside bool, err error) {
	client, err := clientv3.New(r.config)
	if err != nil {
		return false, WithExitCode(cobrautl.ExitBadConnection, err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, ReachTimeout(global))
	defer cancel()
	if _, err = r.connect(ctx, client); status.Code(err) == codes.Unimplemented {
		var header metadata.MD // stays empty if the call fails
		_, _ = etcdserverpb.NewClusterClient(client.ActiveConnection()).MemberList(ctx, &etcdserverpb.MemberListRequest{}, grpc.Header(&header))
		if slices.Contains(header.Get(textutil.TenantHeader), r.tenant) {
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
				netutil.RelayStream(conn, func(b []byte) error { return stream.Send(&kvdpb.TenantConnectRequest{Data: b}) }, stream.Recv)
			}
		}()
	}
}
