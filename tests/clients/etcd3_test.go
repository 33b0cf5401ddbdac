package clients

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func TestEtcd3Client(t *testing.T) {
	t.Parallel()
	require.DirExists(t, "etcd3/node_modules/etcd3", "make test-clients installs it")
	c := testcluster.Start(t, cluster.Options{Args: []string{"--bcrypt-cost=4"}})
	// Without --test-force-exit, Node waits for a timer of the closed clients, for 30 seconds.
	node := exec.CommandContext(testcluster.Context(t), "node", "--test", "--test-force-exit", "--test-reporter=spec", "etcd3/client.test.ts")
	node.Env = append(os.Environ(), "KVD_TEST_ENDPOINT="+c.Members[0].ClientURL)
	out, err := node.CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
}
