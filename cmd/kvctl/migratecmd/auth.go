package migratecmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/textutil"
)

// openDestination connects to the migration's destination cluster. Without --user or a token, it
// logs in as the source's user, because the migration copies the source's users to the destination.
// If the destination rejects that user, it tries the client certificate.
func (m *move) openDestination(cmd *cobra.Command) (*clientv3.Client, error) {
	if m.global.User != "" || m.global.Token != "" {
		return cli.ConnectQuietly(cmd, m.global)
	}
	m.global.User = m.from.user
	client, err := cli.ConnectQuietly(cmd, m.global)
	if errors.Is(err, rpctypes.ErrAuthFailed) && m.global.TLS.CertFile != "" {
		m.global.User = ""
		return cli.ConnectQuietly(cmd, m.global)
	}
	return client, err
}

const usersNeeded = "the source has no authentication, but the destination keeps its authentication, users and roles: " +
	"every client needs a user there before the cutover, with a password or named after its certificate's common name (CN)"

// warnIfUsersNeeded prints a warning if only the destination has authentication enabled.
func warnIfUsersNeeded(cmd *cobra.Command, timeout time.Duration, from, to clientv3.Auth) {
	if keepsOwnUsers(cmd.Context(), timeout, from, to) {
		fmt.Fprintf(cmd.ErrOrStderr(), "Warning: %s.\n", usersNeeded)
	}
}

// keepsOwnUsers reports whether it is certain that only the destination has authentication enabled.
func keepsOwnUsers(ctx context.Context, timeout time.Duration, from, to clientv3.Auth) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if now, err := to.AuthStatus(ctx); err != nil || !now.Enabled {
		return false
	}
	enabled, err := migrateclient.AuthEnabled(ctx, from)
	return err == nil && !enabled
}

// judgeAuth calls differs for each effect of the migration on users and authentication.
func (p *movePlan) judgeAuth(differs func(format string, args ...any)) {
	s, b := &p.Source, &p.Standby
	switch {
	case s.Auth:
		differs("users, passwords and roles are copied, and take effect in the destination as soon as the copy is complete; " +
			"clients must log in again after the cutover")
		if b.Auth && !b.Standby {
			differs("the source's users and roles replace the destination's, including root")
			if p.cluster == textutil.HostCluster {
				differs("every user with the root role in the source gets access to all tenants of the destination")
			}
		}
	case b.Auth:
		differs("%s; create the users with `%s`", usersNeeded, p.cluster.Command("auth apply --file FILE"))
		p.judgeAccess(differs)
		return
	}
	if s.OldAuth {
		differs("the source is older than etcd 3.5: changes to users and roles after the initial copy are not migrated")
	}
}

func (p *movePlan) judgeAccess(differs func(format string, args ...any)) {
	if p.Access == nil {
		differs("the source's key prefixes could not be compared with the users' permissions: retry with a longer --command-timeout")
		return
	}
	for _, a := range p.Access.Prefixes {
		if a.Prefix == "/registry/" {
			differs("the Kubernetes API server (%q) needs a user with the root role, because it compacts the history; "+
				"with kubeadm, its CN is kube-apiserver-etcd-client", a.Prefix)
		}
		switch {
		case len(a.Users) > 0:
			differs("the clients of %q can write as user %s", a.Prefix, strings.Join(a.Users, " or "))
		case a.Prefix != "/registry/":
			differs("the clients of %q need a user: only root may write all of its keys", a.Prefix)
		}
	}
	if p.Access.More {
		differs("the source has more key prefixes, whose clients need users too")
	}
}
