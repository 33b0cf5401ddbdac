package upgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
	"github.com/kvd-io/kvd/version"
)

// TestStored opens a data directory of every format version with the current build, which must
// return the same data as the build that wrote it, and accept writes.
func TestStored(t *testing.T) {
	archives, err := filepath.Glob("testdata/*.tar.gz")
	require.NoError(t, err)
	require.NotEmpty(t, archives)
	for _, archive := range archives {
		name := strings.TrimSuffix(filepath.Base(archive), ".tar.gz")
		t.Run(name, func(t *testing.T) {
			build := today(t)
			c := single(t, build)
			require.NoError(t, os.MkdirAll(c.Members[0].Dir, 0o700))
			run(t, "tar", "-xzf", archive, "-C", c.Members[0].Dir)
			want, err := os.ReadFile("testdata/" + name + ".txt")
			require.NoError(t, err)
			for range 2 { // what is opened may be written anew, and must open again
				require.NoError(t, c.StartAll(t.Context()))
				cli := testcluster.As(t, c, "root", "secret")
				require.Equal(t, string(want), dump(t, c, cli, build.Kvctl))
				_, err := cli.Put(t.Context(), "~after", "v")
				require.NoError(t, err)
				_, err = cli.Delete(t.Context(), "~after")
				require.NoError(t, err)
				require.NoError(t, c.StopAll(t.Context()))
			}
		})
	}
}

// TestWriteStored writes the data directory of a released build; see doc.go.
func TestWriteStored(t *testing.T) {
	if *writeName == "" {
		t.Skip("only with -write")
	}
	archive, text := "testdata/"+*writeName+".tar.gz", "testdata/"+*writeName+".txt"
	require.NoFileExists(t, archive)
	build := released(t, *writeCommit)
	c := single(t, build)
	require.NoError(t, c.StartAll(t.Context()))
	level := version.Level(*writeLevel)
	if level > version.Level0 {
		awaitLevel(t, c, build.Kvctl, level)
	}
	fill(t, c, build.Kvctl, level)
	require.NoError(t, os.WriteFile(text, []byte(dump(t, c, testcluster.As(t, c, "root", "secret"), build.Kvctl)), 0o644))
	require.NoError(t, c.KillAll())
	run(t, "tar", "--exclude=ballast", "-czf", archive, "-C", c.Members[0].Dir, filepath.Base(c.Members[0].DataDir))
}

// single creates a single-member cluster without starting it.
func single(t *testing.T, build steady.Build) *cluster.Cluster {
	t.Helper()
	return testcluster.New(t, cluster.Options{Binary: build.Kvd, Token: "stored"})
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
