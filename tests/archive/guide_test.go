package archive

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

var commandLine = regexp.MustCompile(`(?m)^ *kvctl .*s3://bucket/.*$`)

// testGuides runs every command in the backup guides that names an S3 bucket. tests/firstday runs
// the other commands of these guides, and the commands of the tenant guide.
func testGuides(t *testing.T, w *testcluster.S3) {
	endpoint, dir := w.Endpoint(), t.TempDir()
	// Make S3 URLs that specify no endpoint also refer to the test server.
	t.Setenv("AWS_ENDPOINT_URL_S3", endpoint)
	t.Setenv("AWS_REGION", testcluster.S3Region)
	c := testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--unsafe-no-fsync"}})
	testcluster.AwaitNewestLevel(t, c)
	kvctl, err := filepath.Abs(testcluster.Kvctl.Path(t))
	require.NoError(t, err)
	run := func(command string) string {
		cmd := exec.CommandContext(testcluster.Context(t), "sh", "-c",
			`kvctl() { "$0" --endpoints="$endpoints" --command-timeout=30s "$@"; }; `+command, kvctl)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "endpoints="+c.Members[0].ClientURL)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", command, out)
		return string(out)
	}
	recipient, revision := writeKey(t, filepath.Join(dir, "key.txt")), 1
	content, err := os.ReadFile(filepath.Join("..", "..", "docs", "backup.md"))
	require.NoError(t, err)
	for _, heading := range []string{"Back up to S3", "Encrypt a backup"} {
		_, section, _ := strings.Cut(string(content), "\n## "+heading+"\n")
		section, _, _ = strings.Cut(section, "\n## ")
		commands := commandLine.FindAllString(section, -1)
		require.NotEmpty(t, commands, heading)
		for _, command := range commands {
			run(strings.NewReplacer(
				"s3://bucket/store", "s3://"+testcluster.S3Bucket+"/"+strings.ReplaceAll(heading, " ", "-"), "https://s3.example.com", endpoint,
				"--at 14:05", fmt.Sprint("--rev ", revision),
			).Replace(regexp.MustCompile(`age1\w+`).ReplaceAllString(command, recipient)))
			if !strings.Contains(command, "backup start") {
				continue
			}
			revision++
			run("kvctl put k v && kvctl backup snapshot")
			require.Contains(t, run("kvctl backup verify --identity key.txt"), "The cluster has the same state", command)
		}
	}
	require.Contains(t, run("kvctl snapshot status store.db -w json"), `"totalKey":1`)
}

// writeKey writes a new age private key to path, as age-keygen does, and returns the public key.
func writeKey(t *testing.T, path string) string {
	//lint:ignore SA1019 the guide's age-keygen makes this kind of key
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, []byte(key.String()+"\n"), 0o600))
	return key.Recipient().String()
}
