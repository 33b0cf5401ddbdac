package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/textutil"
)

// The functions in this file give a user access to key prefixes, through a role with the user's
// name. They use only etcd's API. Each function can be repeated, so a second run completes an
// interrupted one.

// grantedUser is a user and the key prefixes that it may use.
type grantedUser struct {
	Name      string   `yaml:"name"`
	Read      []string `yaml:"read"`
	ReadWrite []string `yaml:"readwrite"`
	// PasswordFile is empty for a user that logs in with a certificate.
	PasswordFile string `yaml:"password-file"`
	// Literal accepts prefixes that look like typing errors.
	Literal bool `yaml:"literal"`
}

// prefixMistakes lists the signs that a prefix is not what the operator meant.
var prefixMistakes = []textutil.NameMistake{
	{
		Pattern: regexp.MustCompile(`[/:,;][\s\pZ]|[\s\pZ,;，]/|/[,;，]|[,;]$|^\[.*\]$`),
		Cause:   "it looks like a list, but is one prefix: list each prefix separately",
	},
	{Pattern: regexp.MustCompile(`\*|\.\.\.$|…$`), Cause: "a prefix cannot contain a wildcard: write only the start of the keys, such as /app/"},
	{Pattern: regexp.MustCompile(`\$[A-Z{(]|\{\{|<.+>`), Cause: "variables are not expanded: write the value"},
}

// Check returns an error if the user has no name, is root (which cannot be limited to prefixes), or
// has a prefix that is empty or looks like a typing error.
func (u *grantedUser) Check() error {
	switch {
	case u.Name == "":
		return errors.New("a user has no name")
	case u.Name == "root":
		return errors.New("root has access to all keys, and cannot be limited to prefixes")
	case slices.Contains(u.Read, "") || slices.Contains(u.ReadWrite, ""):
		return fmt.Errorf("user %s has an empty prefix: name a prefix, such as /app/", u.Name)
	case u.Literal:
		return nil
	}
	for _, prefix := range slices.Concat(u.Read, u.ReadWrite) {
		if cause := textutil.FindNameMistake(prefix, prefixMistakes); cause != "" {
			return fmt.Errorf("the prefix %q of user %s looks like a typing error, because %s. To grant exactly this prefix, "+
				"set literal: true for the user in a file, or add --literal to kvctl cert add-user", prefix, output.OneLine(u.Name), cause)
		}
	}
	return nil
}

// permissions maps each prefix to the access that the user gets.
func (u *grantedUser) permissions() map[string]clientv3.PermissionType {
	all := map[string]clientv3.PermissionType{}
	for _, prefix := range u.Read {
		all[prefix] = clientv3.PermissionType(clientv3.PermRead)
	}
	for _, prefix := range u.ReadWrite {
		all[prefix] = clientv3.PermissionType(clientv3.PermReadWrite)
	}
	return all
}

// addGrants creates the user and its role if they are missing, and grants the prefixes. With an
// empty password, a new user can log in only with a certificate. Errors suggest commands for
// cluster.
func addGrants(ctx context.Context, auth clientv3.Auth, cluster textutil.CommandTarget, u grantedUser, password string) error {
	var roles []string
	user, err := auth.UserGet(ctx, u.Name)
	if err == nil {
		roles = user.Roles
	} else if !errors.Is(err, rpctypes.ErrUserNotFound) {
		return err
	}
	if !slices.Contains(roles, u.Name) {
		if err := addRole(ctx, auth, cluster, u.Name); err != nil {
			return err
		}
		_, err := auth.UserAddWithOptions(ctx, u.Name, password, &clientv3.UserAddOptions{NoPassword: password == ""})
		if err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
			return err
		}
		if _, err := auth.UserGrantRole(ctx, u.Name, u.Name); err != nil {
			return err
		}
	}
	role, err := auth.RoleGet(ctx, u.Name)
	if err != nil {
		return err
	}
	// Skip the permissions that the role already has, because any change forces clients with JWT
	// tokens to log in again.
	missing := u.permissions()
	for _, p := range role.Perm {
		key := string(p.Key)
		if access, ok := missing[key]; ok && access == clientv3.PermissionType(p.PermType) && string(p.RangeEnd) == clientv3.GetPrefixRangeEnd(key) {
			delete(missing, key)
		}
	}
	for prefix, access := range missing {
		if _, err := auth.RoleGrantPermission(ctx, u.Name, prefix, clientv3.GetPrefixRangeEnd(prefix), access); err != nil {
			return err
		}
	}
	return nil
}

// addRole creates the role that is named after a user. If the role already exists, addRole fails
// unless the role has no permissions.
func addRole(ctx context.Context, auth clientv3.Auth, cluster textutil.CommandTarget, name string) error {
	_, err := auth.RoleAdd(ctx, name)
	if !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
		return err
	}
	role, err := auth.RoleGet(ctx, name)
	if err == nil && len(role.Perm) > 0 {
		return fmt.Errorf("a role named %s already has permissions, which the user would get too: "+
			"choose another name, or delete that role (%s)", name, cluster.Command("role delete %s", output.ShellWord(name)))
	}
	return err
}

// applyGrants is like addGrants, but also revokes the permissions of the user's role that u does
// not list, and updates the password. An empty password removes the user's password. applyGrants
// skips whatever is already up to date, so that repeating it does not invalidate clients' tokens.
func applyGrants(ctx context.Context, auth *clientv3.Client, cluster textutil.CommandTarget, u grantedUser, password string) error {
	if err := addGrants(ctx, auth, cluster, u, password); err != nil {
		return err
	}
	role, err := auth.RoleGet(ctx, u.Name)
	if err != nil {
		return err
	}
	wanted := u.permissions()
	for _, p := range role.Perm {
		key, end := string(p.Key), string(p.RangeEnd)
		if _, listed := wanted[key]; !listed || end != clientv3.GetPrefixRangeEnd(key) {
			if _, err := auth.RoleRevokePermission(ctx, u.Name, key, end); err != nil {
				return err
			}
		}
	}
	if password == "" {
		return removePassword(ctx, auth, u.Name)
	}
	return setPassword(ctx, auth, cluster, u.Name, password)
}

// otherRoles returns the user's roles other than the one named after the user, which applyGrants
// manages. Those roles may grant access to further keys.
func otherRoles(ctx context.Context, auth clientv3.Auth, name string) ([]string, error) {
	user, err := auth.UserGet(ctx, name)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(user.Roles, func(role string) bool { return role == name }), nil
}

// hasPassword reports whether a user has a password. known is false if the server does not say.
func hasPassword(ctx context.Context, client *clientv3.Client, name string) (has, known bool, err error) {
	var header metadata.MD
	_, err = clientv3.RetryAuthClient(client).UserGet(ctx, &pb.AuthUserGetRequest{Name: name}, grpc.Header(&header))
	values := header.Get(reqctx.HasPasswordHeader)
	return slices.Contains(values, "true"), len(values) > 0, rpctypes.Error(err)
}

// removePassword invalidates a user's password and tokens. The user keeps its roles, so clients
// with its certificate are not interrupted.
func removePassword(ctx context.Context, client *clientv3.Client, name string) error {
	has, known, err := hasPassword(ctx, client, name)
	if err != nil || known && !has {
		return err
	}
	replacement := ""
	if !known {
		// The server may be etcd 3.4, which would accept the empty password at login.
		replacement = rand.Text()
	}
	_, err = client.UserChangePassword(ctx, name, replacement)
	return err
}

func setPassword(ctx context.Context, auth *clientv3.Client, cluster textutil.CommandTarget, name, password string) error {
	_, err := auth.Authenticate(ctx, name, password)
	if !errors.Is(err, rpctypes.ErrAuthFailed) && !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
		return err
	}
	if _, err := auth.UserChangePassword(ctx, name, password); err != nil {
		return err
	}
	_, err = auth.Authenticate(ctx, name, password)
	ignored := errors.Is(err, rpctypes.ErrAuthFailed)
	if errors.Is(err, rpctypes.ErrAuthNotEnabled) {
		var has, known bool
		has, known, err = hasPassword(ctx, auth, name)
		ignored = known && !has
	}
	if ignored {
		return fmt.Errorf("the user was created without a password, and cannot get one: run %s, and %s",
			cluster.Command("user delete %s", output.ShellWord(name)), cluster.Command("role delete %s", output.ShellWord(name)))
	}
	return err
}
