package migratecmd

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type fixedAuthStatus struct {
	clientv3.Auth
	enabled, old bool
}

func (f fixedAuthStatus) Authenticate(context.Context, string, string) (*clientv3.AuthenticateResponse, error) {
	if f.enabled {
		return nil, rpctypes.ErrAuthFailed
	}
	return nil, rpctypes.ErrAuthNotEnabled
}

func (f fixedAuthStatus) AuthStatus(context.Context) (*clientv3.AuthStatusResponse, error) {
	if f.old {
		return nil, errors.ErrUnsupported
	}
	return &clientv3.AuthStatusResponse{Enabled: f.enabled}, nil
}

func TestMigrationWarnsIfClientsNeedUsers(t *testing.T) {
	for _, c := range []struct{ from, old, to, want bool }{
		{to: true, want: true}, {old: true, to: true, want: true}, {from: true, to: true}, {from: true, old: true, to: true}, {},
	} {
		var errs strings.Builder
		cmd := &cobra.Command{}
		cmd.SetContext(t.Context())
		cmd.SetErr(&errs)
		warnIfUsersNeeded(cmd, time.Minute, fixedAuthStatus{enabled: c.from, old: c.old}, fixedAuthStatus{enabled: c.to})
		require.Equal(t, c.want, strings.Contains(errs.String(), "every client needs a user"), "%+v", c)
	}
}
