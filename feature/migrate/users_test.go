package migrate

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestSourceWithoutAuthCannotOpenSecuredStandby(t *testing.T) {
	for name, c := range map[string]struct {
		// secured means that the destination had authentication before the migration. exposes means
		// that disabling it would expose a tenant.
		secured, exposes, withoutKeepAuth bool
		keeps, fails                      bool
	}{
		"secured":                    {secured: true, keeps: true},
		"open":                       {},
		"open with a tenant":         {exposes: true, keeps: true},
		"no keep_auth":               {secured: true, withoutKeepAuth: true},
		"no keep_auth with a tenant": {secured: true, exposes: true, withoutKeepAuth: true, fails: true},
	} {
		f := newFake(t)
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
		req := &kvdpb.StandbyUsersRequest{Session: beginSession(t, s, 1), Users: users, KeepAuth: !c.withoutKeepAuth}
		_, err = s.Users(t.Context(), req)
		require.NoError(t, err, name)
		req.Users = &kvdpb.AuthState{Revision: 4}
		_, err = s.Users(t.Context(), req)
		require.Equal(t, c.fails, err != nil, name)
		require.Equal(t, c.keeps || c.fails, f.View().Auth.Enabled(), name)
		require.Equal(t, c.keeps, f.View().Standby().OwnUsers, name)
	}
}
