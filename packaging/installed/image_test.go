package installed

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// TestContainerImageServesAsNonRootAndKeepsData checks that the container image serves on a
// published port without any configuration, and runs as a non-root user. A second container with
// the same volume must still have the data.
func TestContainerImageServesAsNonRootAndKeepsData(t *testing.T) {
	e := newEngine(t)
	image := e.load(made(t, "KVD_TEST_IMAGE"))
	start := func() (port string) {
		e.must("podman", "run", "--detach", "--name", "one", "--volume", "data:/var/lib/kvd", "--publish", "127.0.0.1::2379", image)
		require.Eventually(t, func() bool {
			_, err := e.run("podman", "exec", "one", "kvctl", "endpoint", "health")
			return err == nil
		}, stepTimeout, 50*time.Millisecond)
		return strings.TrimSpace(e.must("podman", "port", "one", "2379"))
	}
	outside := func(endpoint string, args ...string) string {
		return e.must(append([]string{made(t, "KVD_TEST_KVCTL"), "--endpoints", endpoint}, args...)...)
	}

	endpoint := start()
	require.Equal(t, "OK\n", outside(endpoint, "put", "hello", "world"))
	require.Regexp(t, `^\w+, started, default, http://localhost:2380, http://[0-9.]+:2379, false\n$`, e.must("podman", "exec", "one", "kvctl", "member", "list"))
	require.Contains(t, outside(endpoint, "endpoint", "health", "--cluster"), "is healthy", "what a member advertises can be reached from the host")
	require.Equal(t, "65532:65532\n", e.must("podman", "inspect", "--format", "{{.Config.User}}", "one"))

	e.must("podman", "stop", "one")
	require.Equal(t, "0\n", e.must("podman", "inspect", "--format", "{{.State.ExitCode}}", "one"))
	e.must("podman", "rm", "one")
	require.Equal(t, "hello\nworld\n", outside(start(), "get", "hello"))
}

// TestComposeFileStartsHealthyThreeMemberCluster checks that the three members in the Compose file
// form a cluster and pass their health checks.
func TestComposeFileStartsHealthyThreeMemberCluster(t *testing.T) {
	e := newEngine(t)
	e.environ = append(e.environ, "KVD_IMAGE="+e.load(made(t, "KVD_TEST_IMAGE")))
	file := filepath.Join("..", "image", "compose.yaml")
	source, err := os.ReadFile(file)
	require.NoError(t, err)
	var written struct {
		Services map[string]struct {
			Healthcheck struct{ Test []string }
		}
	}
	require.NoError(t, yaml.Unmarshal(source, &written))
	require.Len(t, written.Services, 3)

	t.Cleanup(func() {
		_, _ = e.run("podman-compose", "--file", file, "--project-name", "kvdtest", "down", "--volumes")
	})
	e.must("podman-compose", "--file", file, "--project-name", "kvdtest", "up", "--detach")

	for name, service := range written.Services {
		require.Equal(t, "CMD", service.Healthcheck.Test[0])
		check := append([]string{"podman", "exec", "kvdtest_" + name + "_1"}, service.Healthcheck.Test[1:]...)
		require.Eventually(t, func() bool { _, err := e.run(check...); return err == nil }, stepTimeout, 100*time.Millisecond, name)
	}
	e.must("podman", "exec", "kvdtest_m1_1", "kvctl", "put", "hello", "world")
	require.Equal(t, "hello\nworld\n", e.must("podman", "exec", "kvdtest_m3_1", "kvctl", "get", "hello"))
	require.Equal(t, 3, strings.Count(e.must("podman", "exec", "kvdtest_m2_1", "kvctl", "member", "list"), "started"))
}
