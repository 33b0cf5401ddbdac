package upgrade

import (
	"fmt"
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

// TestStored checks that the current build reads all kinds of data that releases have written.
func TestStored(t *testing.T) {
	build := today(t)
	for _, kind := range []struct {
		name, dir string
		check     func(*testing.T, steady.Build, fixture)
	}{
		{"three members", unfinishedDir, opensUnfinished},
		{"one member", singleDir, opensSingle},
		{"snapshot", snapshotDir, restoresSnapshot},
		{"backup", backupDir, restoresBackup},
	} {
		archives, err := filepath.Glob(filepath.Join(kind.dir, "*.tar.gz"))
		require.NoError(t, err)
		require.NotEmpty(t, archives)
		for _, archive := range archives {
			f := fixture(strings.TrimSuffix(archive, ".tar.gz"))
			t.Run(kind.name+" of "+f.name(), func(t *testing.T) {
				t.Parallel()
				kind.check(t, build, f)
			})
		}
	}
}

// opensSingle opens the data directory of one member. The build must return the same data as the
// build that wrote it, and accept writes.
func opensSingle(t *testing.T, build steady.Build, f fixture) {
	c := single(t, build)
	f.unpack(t, c.Members[0].Dir)
	for range 2 { // the first start may rewrite files, which must open again
		require.NoError(t, c.StartAll(testcluster.Context(t)))
		cli := testcluster.As(t, c, "root", "secret")
		require.Equal(t, f.read(t, ".txt"), dump(t, c, cli, build.Kvctl))
		_, err := cli.Put(t.Context(), scratch+"after", "v")
		require.NoError(t, err)
		_, err = cli.Delete(t.Context(), scratch+"after")
		require.NoError(t, err)
		require.NoError(t, c.StopAll(t.Context()))
	}
}

// TestWriteSingle writes the data directory of one member with a released build; see doc.go.
func TestWriteSingle(t *testing.T) {
	f, build := newFixture(t, singleDir)
	c := single(t, build)
	startAndFill(t, c, build)
	f.write(t, ".txt", dump(t, c, testcluster.As(t, c, "root", "secret"), build.Kvctl))
	require.NoError(t, c.KillAll())
	f.pack(t, c.Members[0].Dir, "data")
}

// single creates a single-member cluster without starting it.
func single(t *testing.T, build steady.Build) *cluster.Cluster {
	t.Helper()
	return testcluster.New(t, cluster.Options{Binary: build.Kvd, Token: "stored", Args: []string{cheapPasswords}})
}

// cheapPasswords saves CPU time, because each call of kvctl logs in.
const cheapPasswords = "--bcrypt-cost=4"

// startAndFill starts a new cluster of a released build, and fills it once it has reached -level.
func startAndFill(t *testing.T, c *cluster.Cluster, build steady.Build) {
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	level := version.Level(*writeLevel)
	if level > version.Level0 {
		awaitLevel(t, c, build.Kvctl, level)
		require.Equal(t, level, levelsOf(t.Context(), t, c, build.Kvctl).Level)
	}
	fill(t, c, build.Kvctl, level)
}

// These directories hold the fixtures of each kind.
const (
	singleDir     = "testdata"
	unfinishedDir = "testdata/unfinished"
	snapshotDir   = "testdata/snapshots"
	backupDir     = "testdata/backups"
)

// fixture is the path, without an extension, of an archive that a release wrote. The files with
// other extensions hold what that release returned to clients.
type fixture string

// newFixture returns the fixture that the flags describe, and the build that writes it.
func newFixture(t *testing.T, dir string) (fixture, steady.Build) {
	if *writeCommit == "" {
		t.Skip("only with -commit")
	}
	f := fixture(fmt.Sprintf("%s/level-%d", dir, *writeLevel))
	if _, err := os.Stat(f.archive()); err == nil {
		t.Skipf("%s exists, and must never be written again", f.archive())
	}
	require.NoError(t, os.MkdirAll(dir, 0o755))
	return f, released(t, *writeCommit)
}

func (f fixture) name() string    { return filepath.Base(string(f)) }
func (f fixture) archive() string { return string(f) + ".tar.gz" }

func (f fixture) level(t *testing.T) (level version.Level) {
	_, err := fmt.Sscanf(f.name(), "level-%d", &level)
	require.NoError(t, err)
	return level
}

func (f fixture) read(t *testing.T, extension string) string {
	text, err := os.ReadFile(string(f) + extension)
	require.NoError(t, err)
	return string(text)
}

func (f fixture) write(t *testing.T, extension, text string) {
	require.NoError(t, os.WriteFile(string(f)+extension, []byte(text), 0o644))
}

// pack creates the archive from the given paths within dir.
func (f fixture) pack(t *testing.T, dir string, paths ...string) {
	run(t, "tar", append([]string{"--exclude=ballast", "-czf", f.archive(), "-C", dir}, paths...)...)
}

func (f fixture) unpack(t *testing.T, dir string) {
	require.NoError(t, os.MkdirAll(dir, 0o700))
	run(t, "tar", "-xzf", f.archive(), "-C", dir)
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
