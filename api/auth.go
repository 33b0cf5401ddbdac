package api

import (
	"context"
	"strconv"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// authServer serves etcd's Auth service.
type authServer struct {
	pb.UnsafeAuthServer
	headers
	auth  *auth.Service
	store Store
	// checkDisable returns an error if authentication must stay enabled.
	checkDisable func() error
}

// head returns the header for a response. As in etcd, the header has this member's newest revision.
// If err is not nil, head returns nil, because gRPC discards the response of a failed call.
func (s *authServer) head(err error) *pb.ResponseHeader {
	if err != nil {
		return nil
	}
	return s.header(s.store.Report().Revision)
}

// AuthEnable implements pb.AuthServer.
func (s *authServer) AuthEnable(ctx context.Context, _ *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	err := s.auth.Turn(ctx, true)
	return &pb.AuthEnableResponse{Header: s.head(err)}, err
}

// AuthDisable implements pb.AuthServer.
func (s *authServer) AuthDisable(ctx context.Context, _ *pb.AuthDisableRequest) (*pb.AuthDisableResponse, error) {
	// checkDisable returns an error if authentication must stay enabled. That error names a tenant,
	// so return it only to a caller who has the permission to disable authentication.
	check := func(state *authstate.State) error {
		if !state.Enabled() {
			return nil
		}
		return s.checkDisable()
	}
	if err := s.auth.Look(ctx, (*auth.Caller).Root, check); err != nil {
		return nil, err
	}
	err := s.auth.Turn(ctx, false)
	return &pb.AuthDisableResponse{Header: s.head(err)}, err
}

// AuthStatus implements pb.AuthServer.
func (s *authServer) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	resp := &pb.AuthStatusResponse{}
	err := s.auth.Look(ctx, (*auth.Caller).Anybody, func(state *authstate.State) error {
		resp.Enabled, resp.AuthRevision = state.Enabled(), state.Revision()
		return nil
	})
	resp.Header = s.head(err)
	return resp, err
}

// Authenticate implements pb.AuthServer.
func (s *authServer) Authenticate(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	token, err := s.auth.Authenticate(ctx, r.Name, r.Password)
	return &pb.AuthenticateResponse{Header: s.head(err), Token: token}, err
}

// UserAdd implements pb.AuthServer.
func (s *authServer) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	err := s.auth.AddUser(ctx, r)
	return &pb.AuthUserAddResponse{Header: s.head(err)}, err
}

// UserChangePassword implements pb.AuthServer.
func (s *authServer) UserChangePassword(ctx context.Context, r *pb.AuthUserChangePasswordRequest) (*pb.AuthUserChangePasswordResponse, error) {
	err := s.auth.ChangePassword(ctx, r)
	return &pb.AuthUserChangePasswordResponse{Header: s.head(err)}, err
}

// UserDelete implements pb.AuthServer.
func (s *authServer) UserDelete(ctx context.Context, r *pb.AuthUserDeleteRequest) (*pb.AuthUserDeleteResponse, error) {
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_DeleteUser{DeleteUser: &kvdpb.AuthName{Name: r.Name}}})
	return &pb.AuthUserDeleteResponse{Header: s.head(err)}, err
}

// UserGet implements pb.AuthServer.
func (s *authServer) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	resp := &pb.AuthUserGetResponse{}
	err := s.auth.Look(ctx, func(c *auth.Caller) error { return c.Self(r.Name) }, func(state *authstate.State) error {
		u := state.User(r.Name)
		if u == nil {
			return rpctypes.ErrGRPCUserNotFound
		}
		resp.Roles = u.Roles
		hasPassword := strconv.FormatBool(!u.NoPassword && len(u.PasswordHash) > 0)
		_ = grpc.SetHeader(ctx, metadata.Pairs(reqctx.HasPasswordHeader, hasPassword)) // fails only if the call has ended
		return nil
	})
	resp.Header = s.head(err)
	return resp, err
}

// UserList implements pb.AuthServer.
func (s *authServer) UserList(ctx context.Context, _ *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	resp := &pb.AuthUserListResponse{}
	err := s.auth.Look(ctx, (*auth.Caller).Root, func(state *authstate.State) error {
		resp.Users = state.Users()
		return nil
	})
	resp.Header = s.head(err)
	return resp, err
}

// UserGrantRole implements pb.AuthServer.
func (s *authServer) UserGrantRole(ctx context.Context, r *pb.AuthUserGrantRoleRequest) (*pb.AuthUserGrantRoleResponse, error) {
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: r.User, Role: r.Role}}})
	return &pb.AuthUserGrantRoleResponse{Header: s.head(err)}, err
}

// UserRevokeRole implements pb.AuthServer.
func (s *authServer) UserRevokeRole(ctx context.Context, r *pb.AuthUserRevokeRoleRequest) (*pb.AuthUserRevokeRoleResponse, error) {
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_RevokeRole{RevokeRole: &kvdpb.AuthGrant{User: r.Name, Role: r.Role}}})
	return &pb.AuthUserRevokeRoleResponse{Header: s.head(err)}, err
}

// RoleAdd implements pb.AuthServer.
func (s *authServer) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: r.Name}}})
	return &pb.AuthRoleAddResponse{Header: s.head(err)}, err
}

// RoleDelete implements pb.AuthServer.
func (s *authServer) RoleDelete(ctx context.Context, r *pb.AuthRoleDeleteRequest) (*pb.AuthRoleDeleteResponse, error) {
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_DeleteRole{DeleteRole: &kvdpb.AuthName{Name: r.Role}}})
	return &pb.AuthRoleDeleteResponse{Header: s.head(err)}, err
}

// RoleGet implements pb.AuthServer.
func (s *authServer) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	resp := &pb.AuthRoleGetResponse{}
	err := s.auth.Look(ctx, func(c *auth.Caller) error { return c.Has(r.Role) }, func(state *authstate.State) error {
		role := state.Role(r.Role)
		switch {
		case role == nil:
			return rpctypes.ErrGRPCRoleNotFound
		case r.Role == authstate.Root:
			resp.Perm = []*authpb.Permission{{PermType: authpb.Permission_READWRITE, Key: []byte{}, RangeEnd: []byte{0}}}
		}
		for _, p := range role.Permissions {
			if r.Role != authstate.Root {
				resp.Perm = append(resp.Perm, &authpb.Permission{PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.RangeEnd})
			}
		}
		return nil
	})
	resp.Header = s.head(err)
	return resp, err
}

// RoleList implements pb.AuthServer.
func (s *authServer) RoleList(ctx context.Context, _ *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	resp := &pb.AuthRoleListResponse{}
	err := s.auth.Look(ctx, (*auth.Caller).Root, func(state *authstate.State) error {
		resp.Roles = state.Roles()
		return nil
	})
	resp.Header = s.head(err)
	return resp, err
}

// RoleGrantPermission implements pb.AuthServer.
func (s *authServer) RoleGrantPermission(ctx context.Context, r *pb.AuthRoleGrantPermissionRequest) (*pb.AuthRoleGrantPermissionResponse, error) {
	grant := &kvdpb.AuthGrantPermission{Role: r.Name}
	if p := r.Perm; p != nil {
		if _, known := authpb.Permission_Type_name[int32(p.PermType)]; !known {
			return nil, rpctypes.ErrGRPCInvalidAuthMgmt
		}
		grant.Permission = &kvdpb.AuthPermission{Type: kvdpb.AuthPermission_Type(p.PermType), Key: p.Key, RangeEnd: p.RangeEnd}
	}
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantPermission{GrantPermission: grant}})
	return &pb.AuthRoleGrantPermissionResponse{Header: s.head(err)}, err
}

// RoleRevokePermission implements pb.AuthServer.
func (s *authServer) RoleRevokePermission(ctx context.Context, r *pb.AuthRoleRevokePermissionRequest) (*pb.AuthRoleRevokePermissionResponse, error) {
	err := s.auth.Change(ctx, &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_RevokePermission{RevokePermission: &kvdpb.AuthGrantPermission{
		Role: r.Role, Permission: &kvdpb.AuthPermission{Key: r.Key, RangeEnd: r.RangeEnd}}}})
	return &pb.AuthRoleRevokePermissionResponse{Header: s.head(err)}, err
}
