package node

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestSourceWithoutAuthCannotOpenSecuredStandby(t *testing.T) {
	for name, c := range map[string]struct {
		// secured means that the destination had authentication before the migration. exposes means
		// that disabling it would expose a tenant.
		secured, exposes, oldKvctl, oldLevel bool
		keeps, fails                         bool
	}{
		"secured":                   {secured: true, keeps: true},
		"open":                      {},
		"open with a tenant":        {exposes: true, keeps: true},
		"older kvctl":               {secured: true, oldKvctl: true},
		"older kvctl with a tenant": {secured: true, exposes: true, oldKvctl: true, fails: true},
		"level 6 with a tenant":     {secured: true, exposes: true, oldLevel: true, fails: true},
	} {
		level := version.Level7
		if c.oldLevel {
			level = version.Level6
		}
		f := newFakeAt(t, level)
		users := &kvdpb.AuthState{Enabled: true, Revision: 3, Secret: make([]byte, authstate.SecretBytes),
			Users: []*kvdpb.AuthUser{{Name: authstate.Root, Roles: []string{authstate.Root}}}}
		enabled, err := authstate.FromProto(users)
		require.NoError(t, err)
		if c.secured {
			f.state.Auth = enabled
		}
		s := f.service()
		s.cfg.Secret = func() ([]byte, error) { return users.Secret, nil }
		if c.exposes {
			s.cfg.CheckAuthDisable = func() error { return errors.New("a tenant has no client CA") }
		}
		// The source disables authentication while the standby follows it.
		req := &kvdpb.StandbyUsersRequest{Session: beginSession(t, s, 1), Users: users, KeepAuth: !c.oldKvctl}
		_, err = s.Users(t.Context(), req)
		require.NoError(t, err, name)
		req.Users = &kvdpb.AuthState{Revision: 4}
		_, err = s.Users(t.Context(), req)
		require.Equal(t, c.fails, err != nil, name)
		require.Equal(t, c.keeps || c.fails, f.View().Auth.Enabled(), name)
		require.Equal(t, c.keeps, f.View().Standby().OwnUsers, name)
	}
}
