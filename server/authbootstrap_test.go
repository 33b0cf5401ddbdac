package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func statusWarnings(t *testing.T, cli *clientv3.Client) map[kvdpb.Problem_Kind]string {
	resp, err := kvdpb.NewShardAdminClient(cli.ActiveConnection()).Status(t.Context(), &kvdpb.StatusRequest{})
	require.NoError(t, err)
	warnings := map[kvdpb.Problem_Kind]string{}
	for _, w := range resp.Warnings {
		warnings[w.Kind] = w.What
	}
	return warnings
}

func TestAuthBootstrapEnablesAuthBeforeServingClients(t *testing.T) {
	c := newCluster(t, 3)
	defer c.stop(0, 1, 2)
	file := filepath.Join(c.dir, "password")
	start := func(password string, which ...int) {
		require.NoError(t, os.WriteFile(file, []byte(password+"\n"), 0o600))
		c.launch(t, []string{"--auth-bootstrap", "--auth-bootstrap-password-file=" + file}, func(*config.Config) {}, which...)
		for _, i := range which {
			_, err := c.client(t, i).Put(t.Context(), "k", "v")
			require.ErrorIs(t, err, rpctypes.ErrUserEmpty)
		}
	}
	root := func(password string) *clientv3.Client {
		cli, err := clientv3.New(clientv3.Config{Endpoints: c.clients[:1], Username: "root", Password: password, Logger: zap.NewNop()})
		require.NoError(t, err)
		t.Cleanup(func() { _ = cli.Close() })
		return cli
	}
	start("first", 0, 1, 2)
	require.Empty(t, statusWarnings(t, root("first")))

	// Once authentication is enabled, the password file is ignored: a new password has no effect,
	// and an empty file does not prevent the start.
	for _, password := range []string{"second", ""} {
		c.stop(2)
		start(password, 2)
	}
	_, err := root("first").AuthDisable(t.Context())
	require.NoError(t, err)
	require.Contains(t, statusWarnings(t, c.client(t, 0)), kvdpb.Problem_AUTH_DISABLED)

	c.stop(2)
	start("third", 2)
	_, err = root("third").Put(t.Context(), "k", "v")
	require.NoError(t, err)
}

func TestAuthBootstrapCompletesFromPartlyCreatedRootUser(t *testing.T) {
	for name, root := range map[string]*kvdpb.AuthUser{
		"no role":          {Name: authstate.Root, NoPassword: true},
		"no password":      {Name: authstate.Root, NoPassword: true, Roles: []string{authstate.Root}},
		"another password": {Name: authstate.Root, PasswordHash: []byte("other"), Roles: []string{authstate.Root}},
	} {
		for _, password := range []string{"", "secret"} {
			state, err := authstate.FromProto(&kvdpb.AuthState{Revision: 5, Users: []*kvdpb.AuthUser{root}})
			require.NoError(t, err)
			var step *kvdpb.AuthCommand
			for steps := 0; !state.Enabled(); steps++ {
				require.Less(t, steps, 4, name)
				step, err = nextAuthStep(state, password, bcrypt.MinCost)
				require.NoError(t, err)
				state, _, err = state.Apply(step)
				require.NoError(t, err, name)
			}
			hash := state.User(authstate.Root).PasswordHash
			if password == "" {
				require.Equal(t, root.PasswordHash, hash, name)
			} else {
				require.NoError(t, bcrypt.CompareHashAndPassword(hash, []byte(password)), name)
			}
			late, err := nextAuthStep(authstate.New(), "late", bcrypt.MinCost)
			require.NoError(t, err)
			_, _, err = state.Apply(late)
			require.Equal(t, rpctypes.ErrGRPCAuthOldRevision, err, "a slow member must change nothing")
		}
	}
}

func TestStatusWarnsIfPeerPortAcceptsClientCertificates(t *testing.T) {
	c := newCluster(t, 2)
	defer c.stop(0, 1)
	certificates(t, c.dir, map[string]string{"m0": "127.0.0.1", "m1": "127.0.0.1"})
	c.startWith(t, func(cfg *config.Config) {
		cfg.ListenPeerURLs = types.MustNewURLs([]string{strings.Replace(cfg.ListenPeerURLs.String(), "http:", "https:", 1)})
		cfg.AdvertisePeerURLs, cfg.InitialCluster = cfg.ListenPeerURLs, strings.ReplaceAll(c.initial, "http:", "https:")
		cfg.PeerTLS.CertFile, cfg.PeerTLS.KeyFile = filepath.Join(c.dir, cfg.Name+".pem"), filepath.Join(c.dir, cfg.Name+".key")
		cfg.PeerTLS.TrustedCAFile = filepath.Join(c.dir, "ca.pem")
		if cfg.Name == "m1" {
			cfg.ClientTLS = cfg.PeerTLS
		}
		require.NoError(t, cfg.SetupTLS(cfg.Logger))
	}, 0, 1)
	require.Eventually(t, func() bool { // retry, because a status omits reports that arrive late
		return strings.HasPrefix(statusWarnings(t, c.client(t, 0))[kvdpb.Problem_PEER_PORT_ACCEPTS_CLIENTS], "on m1, the peer port accepts")
	}, time.Minute, 50*time.Millisecond)
}
