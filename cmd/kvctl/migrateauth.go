package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/procedure/migrate/preflight"
)

// openDestination connects to the migration's destination cluster. Without --user or a token, it
// logs in as the source's user, because the migration copies the source's users to the destination.
// If the destination rejects that user, it tries the client certificate.
func (m *move) openDestination(cmd *cobra.Command) (*clientv3.Client, error) {
	if m.global.User != "" || m.global.Token != "" {
		return open(cmd, m.global)
	}
	m.global.User = m.from.user
	client, err := open(cmd, m.global)
	if errors.Is(err, rpctypes.ErrAuthFailed) && m.global.TLS.CertFile != "" {
		m.global.User = ""
		return open(cmd, m.global)
	}
	return client, err
}

// warnIfAuthEnds prints a warning if the migration will disable authentication in the destination,
// because the source has it disabled.
func warnIfAuthEnds(cmd *cobra.Command, timeout time.Duration, from, to clientv3.Auth) {
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	if now, err := to.AuthStatus(ctx); err != nil || !now.Enabled {
		return
	}
	if enabled, err := preflight.AuthEnabled(ctx, from); err == nil && !enabled {
		fmt.Fprintln(cmd.ErrOrStderr(), "Warning: the source has no authentication, so the copy disables it in the new cluster "+
			"and replaces the users. Create them again after the cutover, and run kvctl auth enable.")
	}
}
