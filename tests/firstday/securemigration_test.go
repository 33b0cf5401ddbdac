package firstday

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
)

// A migration must work although the root user of a cluster from `kvctl cert init` has no password
// and the source's root user has one.
func TestMigrationWorksWhenTargetRootUserHasNoPassword(t *testing.T) {
	if testing.Short() {
		t.Skip("starts two members")
	}
	t.Parallel()
	p, source := prepare(t, install(t), "m1"), testutil.LoopbackAddress(t)
	sh := p.sh
	old := sh.start(t, fmt.Sprintf("echo secret >root; exec kvd --auth-bootstrap --auth-bootstrap-password-file root --bcrypt-cost 4 "+
		"--listen-client-urls http://%s --advertise-client-urls http://%[1]s --listen-peer-urls http://%s", source, testutil.LoopbackAddress(t)))
	p.serve(t, "", "m1")
	old.await(t, "ready to serve client requests", 1)
	sh.run(t, "kvctl --endpoints "+source+" --user root:secret put k v")

	sh.start(t, "exec kvctl migrate start --dir . --from-user root:secret --from http://"+source).await(t, "The initial copy is complete", 1)
	sh.run(t, "kvctl migrate switch --dir . --from-user root:secret")
	require.Equal(t, "v\n", sh.run(t, "kvctl get k --print-value-only"))
}
