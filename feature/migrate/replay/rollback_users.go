package replay

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
)

// weakerAuth explains why the etcd's access control cannot be made as strict as kvd's.
func weakerAuth(format string, args ...any) error {
	return source.Final(fmt.Errorf("the etcd would admit clients that kvd denies: "+format+". To accept that instead, add --allow-weaker-auth", args...))
}

// checkAuth returns the version of kvd's users and roles, or the zero version if there is nothing
// to copy. It fails if only kvd has authentication enabled, or if copying would lock this process
// out of the etcd.
func (c *replicator) checkAuth(ctx context.Context, copied source.AuthVersion) (source.AuthVersion, error) {
	if c.AllowWeakerAuth {
		return source.AuthVersion{}, nil
	}
	version, err := c.from.AuthVersion(ctx)
	if err != nil || !version.Enabled || version == copied {
		return source.AuthVersion{}, err
	}
	return version, c.retrier.Do(ctx, "comparing the clusters' authentication", func(ctx context.Context) error {
		if enabled, err := migrateclient.AuthEnabled(ctx, c.To); err != nil {
			return err
		} else if !enabled {
			return weakerAuth("only kvd has authentication enabled. " +
				"In the etcd, add the user root with its password in kvd and run `etcdctl auth enable`; then pass --to-user")
		}
		user, err := c.From.UserGet(ctx, c.login())
		if err == nil && c.To.Username != "" {
			_, err = c.From.Authenticate(ctx, c.To.Username, c.To.Password)
		}
		if source.Permanent(err) || err == nil && !slices.Contains(user.Roles, "root") {
			return weakerAuth("its user %q needs the root role and the same password in kvd. Make that user the same in both clusters", c.login())
		}
		return err
	})
}

// login returns the name of this process's user in the etcd.
func (c *replicator) login() string { return cmp.Or(c.To.Username, c.CertUser, "root") }

// copyUsers gives the etcd kvd's current users, passwords, roles and permissions. Only snapshots
// contain the password hashes, so it reads a snapshot whenever they have changed.
func (c *replicator) copyUsers(ctx context.Context) error {
	c.usersMu.Lock()
	defer c.usersMu.Unlock()
	version, err := c.checkAuth(ctx, c.authVersion)
	if err != nil || !version.Enabled {
		return err
	}
	want, err := c.from.Auth(ctx, c.Dir)
	for err == nil && want.Revision < version.Revision { // the snapshot came from a member that lags
		want, err = c.from.Auth(ctx, c.Dir)
	}
	if err == nil && c.etcdUsers == nil {
		c.etcdUsers, err = c.there.Auth(ctx, c.Dir)
	}
	if err != nil {
		return fmt.Errorf("reading the users: %w", err)
	}
	own := userNamed(want, c.login())
	if old := userNamed(c.etcdUsers, c.login()); old != nil && own != nil && c.To.Username != "" {
		old.Password = own.Password // checkAuth has found that both hashes are of the same password
	}
	if _, err := c.there.AuthVersion(ctx); errors.Is(err, source.ErrNoAuthRevision) {
		// etcd before 3.5 accepts no password hash, so it loses the users whose password differs.
		want.Users = slices.DeleteFunc(want.Users, func(u *authpb.User) bool {
			return !u.Options.GetNoPassword() && !bytes.Equal(userNamed(c.etcdUsers, string(u.Name)).GetPassword(), u.Password)
		})
	} else if err != nil {
		return err
	}
	changes := authChanges(c.etcdUsers, want)
	c.etcdUsers = nil // unknown if the changes are interrupted
	for _, change := range changes {
		err := c.retrier.Do(ctx, "copying users and roles", func(ctx context.Context) error {
			return c.To.ActiveConnection().Invoke(ctx, change.method, change.request, new(source.RawFrame), source.Verbatim)
		})
		// etcd uses FailedPrecondition for a change that it already has.
		if err != nil && source.CodeOf(err) != codes.FailedPrecondition {
			return weakerAuth("it rejected %s (%v). Make the user root the same in both clusters, and log in as root", change.method, err)
		}
	}
	c.etcdUsers, c.authVersion = want, version
	return nil
}

func userNamed(a *etcdfile.Auth, name string) *authpb.User {
	if i := slices.IndexFunc(a.Users, func(u *authpb.User) bool { return string(u.Name) == name }); i >= 0 {
		return a.Users[i]
	}
	return nil
}

// authChange is a request to etcd's Auth service.
type authChange struct {
	method  string
	request proto.Message
}

// authChanges returns the requests that turn one set of users and roles into another. All removals
// come first, so that no intermediate state grants what neither set grants.
func authChanges(have, want *etcdfile.Auth) []authChange {
	var removals, additions []authChange
	remove := func(method string, r proto.Message) { removals = append(removals, authChange{method, r}) }
	add := func(method string, r proto.Message) { additions = append(additions, authChange{method, r}) }
	oldRoles := map[string]*authpb.Role{}
	for _, r := range have.Roles {
		oldRoles[string(r.Name)] = r
	}
	for _, r := range want.Roles {
		name, old := string(r.Name), oldRoles[string(r.Name)]
		delete(oldRoles, name)
		if old == nil {
			add(pb.Auth_RoleAdd_FullMethodName, &pb.AuthRoleAddRequest{Name: name})
		} else if proto.Equal(old, r) {
			continue
		}
		for _, p := range old.GetKeyPermission() {
			remove(pb.Auth_RoleRevokePermission_FullMethodName, &pb.AuthRoleRevokePermissionRequest{Role: name, Key: p.Key, RangeEnd: p.RangeEnd})
		}
		for _, p := range r.KeyPermission {
			add(pb.Auth_RoleGrantPermission_FullMethodName, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: p})
		}
	}
	for _, r := range have.Roles {
		if name := string(r.Name); oldRoles[name] != nil && name != "root" && !fence.IsReservation(name) {
			remove(pb.Auth_RoleDelete_FullMethodName, &pb.AuthRoleDeleteRequest{Role: name})
		}
	}
	kept := map[string]*authpb.User{}
	for _, old := range have.Users {
		name := string(old.Name)
		u := userNamed(want, name)
		if u == nil || u.Options.GetNoPassword() != old.Options.GetNoPassword() {
			remove(pb.Auth_UserDelete_FullMethodName, &pb.AuthUserDeleteRequest{Name: name})
			continue
		}
		kept[name] = old
		for _, role := range old.Roles {
			if !slices.Contains(u.Roles, role) {
				remove(pb.Auth_UserRevokeRole_FullMethodName, &pb.AuthUserRevokeRoleRequest{Name: name, Role: role})
			}
		}
	}
	for _, u := range want.Users {
		name, old, setPassword := string(u.Name), kept[string(u.Name)], remove
		if old == nil {
			add(pb.Auth_UserAdd_FullMethodName, &pb.AuthUserAddRequest{Name: name, Password: rand.Text(), Options: u.Options})
			setPassword = add
		}
		if !u.Options.GetNoPassword() && !bytes.Equal(old.GetPassword(), u.Password) {
			setPassword(pb.Auth_UserChangePassword_FullMethodName,
				&pb.AuthUserChangePasswordRequest{Name: name, HashedPassword: base64.StdEncoding.EncodeToString(u.Password)})
		}
		for _, role := range u.Roles {
			if !slices.Contains(old.GetRoles(), role) {
				add(pb.Auth_UserGrantRole_FullMethodName, &pb.AuthUserGrantRoleRequest{User: name, Role: role})
			}
		}
	}
	return append(removals, additions...)
}
