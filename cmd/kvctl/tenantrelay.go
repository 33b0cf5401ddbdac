package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.etcd.io/etcd/pkg/v3/flags"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/carry"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// With --tenant a command talks to a socket of this process, whose connections the first cluster
// carries to the tenant. So etcdctl's commands, which make their own clients, need to know nothing.

const (
	tenantFlag = "tenant"
	// relayPrefix begins the endpoint of that socket, which is no file.
	relayPrefix = "unix:@tenant-"
)

// relayed tells whether the global flags lead to a tenant.
func relayed(global *command.GlobalFlags) bool {
	return len(global.Endpoints) == 1 && strings.HasPrefix(global.Endpoints[0], relayPrefix)
}

// enterTenant has the global flags lead to the tenant that one of them names, if it does.
func enterTenant(cmd *cobra.Command, global *command.GlobalFlags) error {
	flag := cmd.Flag(tenantFlag)
	if flag == nil || relayed(global) || cmd.Parent().Name() == tenantCommand {
		return nil
	}
	name := flag.Value.String()
	if name == "" {
		if flag.Changed { // as by a variable of the shell that is not set
			return &codedError{cobrautl.ExitBadArgs, errors.New("--tenant is empty: name one, or leave it out for the first cluster")}
		}
		return nil
	}
	if !knowsProcesses {
		return &codedError{cobrautl.ExitBadFeature, errors.New("--tenant needs Linux: give the tenant's own URLs as --endpoints")}
	}
	config, err := reachedConfig(cmd, global)
	if err != nil {
		return err
	}
	r := &relay{tenant: name, config: *config}
	if err := r.try(cmd.Context(), global); err != nil {
		return explain(explainTenants(err))
	}
	endpoint := relayPrefix + name + "." + rand.Text()[:8]
	listener, err := net.Listen("unix", strings.TrimPrefix(endpoint, "unix:"))
	if err != nil {
		return fmt.Errorf("--tenant: %w", err)
	}
	go r.serve(listener)
	adviseTenant(cmd, name)
	return redirect(cmd, global, endpoint)
}

// redirect leaves of the global flags an endpoint, without TLS and user, whatever variables say.
func redirect(cmd *cobra.Command, global *command.GlobalFlags, endpoint string) error {
	global.Endpoints, global.Insecure, global.InsecureSkipVerify = []string{endpoint}, true, false
	global.User, global.Password, global.Token = "", "", ""
	global.TLS.CertFile, global.TLS.KeyFile, global.TLS.TrustedCAFile, global.TLS.ServerName = "", "", "", ""
	for _, name := range []string{"endpoints", "insecure-transport", "insecure-skip-tls-verify", "user", "password", "auth-jwt-token", "discovery-srv"} {
		flag := cmd.Flag(name)
		flag.Value, flag.Changed = settled{flag.Value}, false
	}
	for _, name := range []string{"cert", "key", "cacert"} { // etcdctl refuses these if they are set and empty
		cmd.Flag(name).Changed = false
		if err := os.Unsetenv(flags.FlagToEnv(etcdctlPrefix, name)); err != nil {
			return err
		}
	}
	return nil
}

// relay carries connections to a tenant.
type relay struct {
	tenant string
	config clientv3.Config
}

type tenantStream = grpc.BidiStreamingClient[kvdpb.TenantConnectRequest, kvdpb.CarriedBytes]

func (r *relay) connect(ctx context.Context, client *clientv3.Client) (tenantStream, error) {
	stream, err := kvdpb.NewTenantAdminClient(client.ActiveConnection()).Connect(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(&kvdpb.TenantConnectRequest{Name: r.tenant}) // why it fails is told with the answer
	_, err = stream.Recv()
	return stream, err
}

// try says why the tenant cannot be reached. Its client is gone afterwards: etcdctl's commands set
// up gRPC's log, which nobody may be using then.
func (r *relay) try(ctx context.Context, global *command.GlobalFlags) error {
	client, err := clientv3.New(r.config)
	if err != nil {
		return &codedError{cobrautl.ExitBadConnection, err}
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, patience(global))
	defer cancel()
	_, err = r.connect(ctx, client)
	return err
}

// serve works until the process ends.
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
