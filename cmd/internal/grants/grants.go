package grants

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/cli/output"
)

// User is a user and the key prefixes that it may use.
type User struct {
	Name      string   `yaml:"name"`
	Read      []string `yaml:"read"`
	ReadWrite []string `yaml:"readwrite"`
	// PasswordFile is empty for a user that logs in with a certificate.
	PasswordFile string `yaml:"password-file"`
	// Literal accepts prefixes that look like typing errors.
	Literal bool `yaml:"literal"`
}

// prefixMistakes lists the signs that a prefix is not what the operator meant.
var prefixMistakes = []struct {
	pattern *regexp.Regexp
	cause   string
}{
	{regexp.MustCompile(`^["'\p{Pi}\p{Pf}„‚]|["'\p{Pi}\p{Pf}]$`), "the quotes are part of the prefix: remove them"},
	{regexp.MustCompile(`^[\s\pZ\p{Cf}]|[\s\pZ\p{Cf}]$`), "it begins or ends with a space or an invisible character: remove that"},
	{regexp.MustCompile(`[/:,;][\s\pZ]|[\s\pZ,;，]/|/[,;，]|[,;]$|^\[.*\]$`), "it looks like a list, but is one prefix: list each prefix separately"},
	{regexp.MustCompile(`\*|\.\.\.$|…$`), "a prefix cannot contain a wildcard: write only the start of the keys, such as /app/"},
	{regexp.MustCompile(`\$[A-Z{(]|\{\{|<.+>`), "variables are not expanded: write the value"},
}

// Check returns an error if the user has no name, is root (which cannot be limited to prefixes), or
// has a prefix that is empty or looks like a typing error.
func (u *User) Check() error {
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
		for _, mistake := range prefixMistakes {
			if mistake.pattern.MatchString(prefix) {
				return fmt.Errorf("the prefix %q of user %s looks like a typing error, because %s. To grant exactly this prefix, "+
					"set literal: true for the user in a file, or add --literal to kvctl cert add-user", prefix, output.OneLine(u.Name), mistake.cause)
			}
		}
	}
	return nil
}

// permissions maps each prefix to the access that the user gets.
func (u *User) permissions() map[string]clientv3.PermissionType {
	all := map[string]clientv3.PermissionType{}
	for _, prefix := range u.Read {
		all[prefix] = clientv3.PermissionType(clientv3.PermRead)
	}
	for _, prefix := range u.ReadWrite {
		all[prefix] = clientv3.PermissionType(clientv3.PermReadWrite)
	}
	return all
}

// Add creates the user and its role if they are missing, and grants the prefixes. With an empty
// password, a new user can log in only with a certificate. Errors suggest commands for cluster.
func Add(ctx context.Context, auth clientv3.Auth, cluster suggest.Cluster, u User, password string) error {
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
func addRole(ctx context.Context, auth clientv3.Auth, cluster suggest.Cluster, name string) error {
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
