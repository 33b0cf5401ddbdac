package server

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"

	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/passwords"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// authBootstrapRetry is the pause after a step of bootstrapAuth has failed.
const authBootstrapRetry = 100 * time.Millisecond

// bootstrapAuth implements --auth-bootstrap: it creates the root user and enables authentication.
// It must return before the client port is served.
//
// Several members may run it at once, and any of them may crash. It therefore chooses each step
// only from the current state of users and roles. A member that lags cannot change anything after
// authentication is enabled: its commands have the auth version 0, which the cluster then rejects.
func (m *Member) bootstrapAuth(ctx context.Context) error {
	c := m.cluster
	// Once authentication is enabled, an unusable password file must not keep a member from
	// starting.
	if !c.Config.AuthBootstrap || c.Placement.Auth().Enabled() {
		return nil
	}
	password, err := rootPassword(c.Config)
	if err != nil {
		return err
	}
	for state := c.Placement.Auth(); !state.Enabled(); state = c.Placement.Auth() {
		if state.Standby() != nil {
			c.Log.Warn("not enabling authentication, because a standby has the users of its source")
			return nil
		}
		step, err := nextAuthStep(state, password, int(c.Config.BcryptCost))
		if err != nil {
			return fmt.Errorf("--auth-bootstrap: %w", err)
		}
		if err = c.Placement.ChangeAuth(ctx, step); err == nil && step.GetSwitch() != nil {
			c.Log.Info("enabled authentication because of --auth-bootstrap")
		}
		if err != nil { // usually another member has already taken this step
			c.Log.Info("retrying a step of --auth-bootstrap", zap.Error(err))
			if !timeutil.Sleep(ctx, authBootstrapRetry) {
				return fmt.Errorf("enable authentication: %w", err)
			}
		}
		if err := c.Placement.Barrier(ctx); err != nil {
			return fmt.Errorf("enable authentication: %w", err)
		}
	}
	return nil
}

// nextAuthStep returns the next command that is needed to enable authentication. If a password is
// configured, it replaces the password of an existing root user, because any client could have
// created root while authentication was disabled.
func nextAuthStep(state *authstate.State, password string, cost int) (cmd *kvdpb.AuthCommand, err error) {
	cmd = &kvdpb.AuthCommand{Id: binary.LittleEndian.Uint64(randomBytes(8))}
	root, wanted := state.User(authstate.Root), &kvdpb.AuthPutUser{Name: authstate.Root, NoPassword: password == ""}
	hash := root.GetPasswordHash()
	outdated := password != "" &&
		(passwords.HashCost(hash) > passwords.MaxHashCost(cost) || bcrypt.CompareHashAndPassword(hash, []byte(password)) != nil)
	if outdated {
		if wanted.PasswordHash, err = bcrypt.GenerateFromPassword([]byte(password), cost); err != nil {
			return nil, err
		}
	}
	switch {
	case root == nil:
		cmd.Change = &kvdpb.AuthCommand_AddUser{AddUser: wanted}
	case outdated && root.NoPassword: // a no-password user cannot be given a password, so recreate it
		cmd.Change = &kvdpb.AuthCommand_DeleteUser{DeleteUser: &kvdpb.AuthName{Name: authstate.Root}}
	case outdated:
		cmd.Change = &kvdpb.AuthCommand_ChangePassword{ChangePassword: wanted}
	case !authstate.HasRole(root, authstate.Root):
		cmd.Change = &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: authstate.Root, Role: authstate.Root}}
	default:
		cmd.Change = &kvdpb.AuthCommand_Switch{Switch: &kvdpb.AuthSwitch{On: true, Secret: randomBytes(authstate.SecretBytes)}}
	}
	return cmd, nil
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it never fails
	return b
}

// rootPassword returns the password in --auth-bootstrap-password-file, or "" without that setting.
func rootPassword(cfg *config.Config) (string, error) {
	if cfg.RootPasswordFile == "" {
		return "", nil
	}
	password, err := passwords.ReadFile(cfg.RootPasswordFile)
	if err != nil {
		return "", fmt.Errorf("--auth-bootstrap-password-file: %w", err)
	}
	return password, nil
}
