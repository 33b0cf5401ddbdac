package firstday

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
)

// TestAuthApplyCreatesAndUpdatesUsersFromFile runs a member and kvctl as the Helm chart does with
// authentication enabled.
func TestAuthApplyCreatesAndUpdatesUsersFromFile(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a member")
	}
	t.Parallel()
	client := testutil.LoopbackAddress(t)
	sh := newShell(t, install(t), "ETCDCTL_ENDPOINTS="+client, "ETCDCTL_USER=root", "ETCDCTL_PASSWORD_FILE=root")
	sh.run(t, "echo secret >root; echo first >app")
	member := sh.start(t, fmt.Sprintf("exec kvd --auth-bootstrap --auth-bootstrap-password-file root --bcrypt-cost 4 "+
		"--listen-client-urls http://%s --advertise-client-urls http://%[1]s --listen-peer-urls http://%s", client, testutil.LoopbackAddress(t)),
	)
	member.await(t, "ready to serve client requests", 1)
	apply := func(users string) string {
		return "echo 'users: [" + users + "]' >users.yaml; kvctl auth apply -f users.yaml"
	}
	fails := func(commands, want string) {
		t.Helper()
		_, err := sh.try(t, commands)
		require.ErrorContains(t, err, want)
	}

	first := apply("{name: app, password-file: app, readwrite: [/app/, /old/], read: [/shared/]}, {name: certified}")
	sh.run(t, first)
	sh.run(t, "kvctl --user app:first put /old/k v; kvctl --user app:first get /shared/k; kvctl snapshot save store.db")
	fails("kvctl --user app:first put /shared/k v", "permission denied")
	revision := sh.run(t, "kvctl auth status")
	sh.run(t, first)
	require.Equal(t, revision, sh.run(t, "kvctl auth status"), "an unchanged file changes nothing")

	sh.run(t, "echo second >app;"+apply("{name: app, password-file: app, readwrite: [/shared/], read: [/app/]}"))
	sh.run(t, "kvctl --user app --password-file app put /shared/k v")
	fails("kvctl --user app:first get /app/k", "authentication failed")
	fails("kvctl --user app:second put /app/k v", "permission denied")
	fails("kvctl --user app:second get /old/k", "permission denied")

	member.await(t, `"target":"app","permission":"READWRITE prefix \"/old/\""`, 1)
	member.await(t, `"target":"app","permission":"prefix \"/old/\""`, 1)

	withoutPassword := apply("{name: app, read: [/app/]}")
	require.Contains(t, sh.run(t, withoutPassword+" 2>&1"), "removed the password of user app")
	fails("kvctl --user app:second get /app/k", "authentication failed")
	revision = sh.run(t, "kvctl auth status")
	sh.run(t, withoutPassword)
	require.Equal(t, revision, sh.run(t, "kvctl auth status"), "a password is removed only once")
	sh.run(t, first+"; kvctl --user app:second get /app/k")

	require.Contains(t, sh.run(t, "kvctl user grant-role app root;"+apply("{name: app}")+" 2>&1"), "user app also has the role root")

	fails(apply("{name: certified, password-file: app}"), "created without a password")
	fails("kvctl role add ops; kvctl role grant-permission ops read k;"+apply("{name: ops}"), "a role named ops already has permissions")
	fails(apply("{name: new}, {name: root}"), "root has access to all keys")
	fails(apply("{name: new}, {name: other, password-file: missing}"), "no such file")
	require.Equal(t, "app\ncertified\nroot\n", sh.run(t, "kvctl user list"))

	// A new tenant has authentication disabled. The advice must not delete the host cluster's user.
	sh.run(t, "kvctl tenant create a;"+apply("{name: app}, {name: other, password-file: app}")+" --tenant a")
	fails(apply("{name: app, password-file: app}")+" --tenant a", "kvctl --tenant a user delete app, and kvctl --tenant a role delete app")
}
