package auth

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Change applies an administrator's change of users or roles.
func (s *Service) Change(ctx context.Context, cmd *kvdpb.AuthCommand) error {
	check := (*Caller).changeUsers
	if cmd.GetSwitch() != nil && !cmd.GetSwitch().On {
		check = (*Caller).disableAuth
	}
	err := s.Run(ctx, check, func(marked context.Context) error {
		// Each attempt gets a new command ID. If a command was rejected because its auth version
		// was outdated, a retry with the same ID would be rejected too.
		var id [8]byte
		if _, err := rand.Read(id[:]); err != nil {
			return fmt.Errorf("generate a command ID: %w", err)
		}
		cmd.Id, cmd.Checked = binary.LittleEndian.Uint64(id[:]), Version(marked)
		wait, cancel := context.WithTimeout(marked, s.cfg.RequestTimeout)
		defer cancel()
		return s.clientError(ctx, s.cfg.Placement.ChangeAuth(wait, cmd))
	})
	if err == nil {
		// Log only the names of users and roles. The rest of the command may be secret, such as a
		// password hash.
		s.log.Info("changed users and roles", zap.String("change", describeChange(cmd)), zap.Uint64("auth-revision", s.cfg.Placement.Auth().Revision()))
	}
	return err
}

// clientError converts err into the error for the client. If the client's context has ended, it
// returns that error. gRPC errors pass through, and all others become etcd's timeout error.
func (s *Service) clientError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	return rpctypes.ErrGRPCTimeout
}

func describeChange(cmd *kvdpb.AuthCommand) string {
	switch c := cmd.GetChange().(type) {
	case *kvdpb.AuthCommand_Switch:
		if c.Switch.On {
			return "enabled authentication"
		}
		return "disabled authentication"
	case *kvdpb.AuthCommand_AddUser:
		return fmt.Sprintf("added user %q", c.AddUser.Name)
	case *kvdpb.AuthCommand_DeleteUser:
		return fmt.Sprintf("deleted user %q", c.DeleteUser.Name)
	case *kvdpb.AuthCommand_ChangePassword:
		return fmt.Sprintf("changed the password of user %q", c.ChangePassword.Name)
	case *kvdpb.AuthCommand_GrantRole:
		return fmt.Sprintf("granted role %q to user %q", c.GrantRole.Role, c.GrantRole.User)
	case *kvdpb.AuthCommand_RevokeRole:
		return fmt.Sprintf("revoked role %q from user %q", c.RevokeRole.Role, c.RevokeRole.User)
	case *kvdpb.AuthCommand_AddRole:
		return fmt.Sprintf("added role %q", c.AddRole.Name)
	case *kvdpb.AuthCommand_DeleteRole:
		return fmt.Sprintf("deleted role %q", c.DeleteRole.Name)
	case *kvdpb.AuthCommand_GrantPermission:
		return fmt.Sprintf("granted a permission to role %q", c.GrantPermission.Role)
	case *kvdpb.AuthCommand_RevokePermission:
		return fmt.Sprintf("revoked a permission from role %q", c.RevokePermission.Role)
	}
	return "none"
}

// Turn enables or disables authentication.
func (s *Service) Turn(ctx context.Context, on bool) error {
	change := &kvdpb.AuthSwitch{On: on}
	if on {
		change.Secret = make([]byte, authstate.SecretBytes)
		if _, err := rand.Read(change.Secret); err != nil {
			return fmt.Errorf("generate the token secret: %w", err)
		}
	}
	return s.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_Switch{Switch: change}})
}

// AddUser adds a user and hashes the user's password. It ignores the request's HashedPassword
// field, which etcd uses only between its own members.
func (s *Service) AddUser(ctx context.Context, r *pb.AuthUserAddRequest) error {
	u := &kvdpb.AuthPutUser{Name: r.Name, NoPassword: r.Options.GetNoPassword()}
	if !u.NoPassword {
		// Check the permission first, so that an unauthorized client cannot make this member
		// compute hashes.
		if err := s.Run(ctx, (*Caller).changeUsers, func(context.Context) error { return nil }); err != nil {
			return err
		}
		var err error
		if u.PasswordHash, err = s.hasher.hash(ctx, r.Password); err != nil {
			return err
		}
	}
	return s.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddUser{AddUser: u}})
}

// ChangePassword changes a user's password.
func (s *Service) ChangePassword(ctx context.Context, r *pb.AuthUserChangePasswordRequest) error {
	if err := s.Run(ctx, (*Caller).changeUsers, func(context.Context) error { return nil }); err != nil {
		return err
	}
	u := &kvdpb.AuthPutUser{Name: r.Name}
	if r.Password != "" {
		var err error
		if u.PasswordHash, err = s.hasher.hash(ctx, r.Password); err != nil {
			return err
		}
	}
	return s.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_ChangePassword{ChangePassword: u}})
}

// Look reads the users and roles linearizably, and passes them to the given callback. It first runs
// the permission check, and fails if that rejects the caller.
func (s *Service) Look(ctx context.Context, check Check, look func(*authstate.State) error) error {
	wait, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()
	if err := s.clientError(ctx, s.cfg.Placement.Barrier(wait)); err != nil {
		return err
	}
	rules := s.Rules()
	if _, err := s.permit(ctx, rules, check); err != nil {
		return err
	}
	return look(rules.state)
}

// Authenticate returns a token for a user's name and password.
func (s *Service) Authenticate(ctx context.Context, name, password string) (string, error) {
	wait, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()
	if reqctx.AllowedWithoutQuorum(ctx) {
		token, err := s.authenticateLocally(wait, name, password)
		return token, s.clientError(ctx, err)
	}
	if err := s.clientError(ctx, s.cfg.Placement.Barrier(wait)); err != nil {
		return "", err
	}
	for {
		changed := s.News()
		rules := s.Rules()
		if !rules.state.Enabled() {
			return "", rpctypes.ErrGRPCAuthNotEnabled
		}
		ok, err := s.hasher.matches(wait, s.passwordHash(rules.state, name), password)
		if err != nil {
			return "", s.clientError(ctx, err)
		}
		// The password may have changed during the comparison, so confirm with the sequencer that
		// the users and roles are still current.
		current, err := s.confirm(wait, rules)
		switch {
		case err != nil:
			return "", s.clientError(ctx, err)
		case current && !ok:
			s.log.Info("invalid authentication was requested", zap.String("user", name))
			return "", rpctypes.ErrGRPCAuthFailed
		case current:
			return s.tokens.assign(rules.state, name)
		}
		if err := s.await(wait, changed, recheckMax); err != nil {
			return "", s.clientError(ctx, err)
		}
	}
}

// authenticateLocally implements Authenticate on a member without quorum. It checks the password
// against the member's local state, and issues only simple tokens. See the package documentation.
func (s *Service) authenticateLocally(ctx context.Context, name, password string) (string, error) {
	state := s.Rules().state
	if _, simple := s.tokens.(*simpleTokens); !simple || !state.Enabled() {
		return "", rpctypes.ErrGRPCNoLeader
	}
	switch ok, err := s.hasher.matches(ctx, s.passwordHash(state, name), password); {
	case err != nil:
		return "", err
	case !ok:
		return "", rpctypes.ErrGRPCAuthFailed
	}
	return s.tokens.assign(state, name)
}
