package installed

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// clone is the directory in the test container to which the repository is copied.
const clone = "/root/kvd"

// TestReadmeCommandsWorkOnCleanMachine runs the commands of the README and of the cluster and TLS
// guides on a clean machine that has make and Go, and no C compiler.
func TestReadmeCommandsWorkOnCleanMachine(t *testing.T) {
	archive := made(t, "KVD_TEST_CLEAN_ROOT")
	goes := strings.Fields(output(t, "go", "env", "GOROOT", "GOMODCACHE", "GOCACHE"))
	m := boot(t, archive, "--bind-ro="+goes[0], "--bind-ro="+goes[1], "--bind="+goes[2])
	exports := "export GOMODCACHE=" + goes[1] + " GOCACHE=" + goes[2] + " GOPROXY=off GOFLAGS=-trimpath PATH=" + clone + "/bin:" + goes[0] + "/bin:$PATH; cd " + clone
	copied, err := exec.Command("bash", "-euc", `mkdir "$0"; git -C ../.. ls-files -z --cached --others --exclude-standard | tar -C ../.. --null -T - -c | tar -C "$0" -x`,
		filepath.Join(m.root, clone)).CombinedOutput()
	require.NoError(t, err, "%s", copied)
	_, err = m.run("which", "gcc", "cc", "clang")
	require.Error(t, err, "the machine has a C compiler")

	t.Run("run", func(t *testing.T) {
		m, first := m.in(t), m.terminal(t, exports, block(t, "README.md", "make run"))
		first.await(t, "ready to serve client requests", 1)
		typed := 0
		for line := range strings.Lines(first.shows()) {
			if strings.HasPrefix(line, "  bin/kvctl ") {
				m.must("bash", "-c", exports+"\n"+line)
				typed++
			}
		}
		require.Equal(t, 3, typed, first.shows())
		require.DirExists(t, filepath.Join(m.root, clone, "default.etcd"))
		m.must("bash", "-c", "kill -INT $(pidof kvd)")
		first.end(t)
	})

	t.Run("test", func(t *testing.T) {
		// Running `make test` takes minutes, so only check that the CI script runs the README's
		// command.
		script, err := os.ReadFile(filepath.Join("..", "..", ".ci", "run"))
		require.NoError(t, err)
		require.Contains(t, string(script), "\nstep "+block(t, "README.md", "make test")+" ")
		// `make test` must not need a C compiler. With RACE=1, it must fail before building
		// anything, and say that the race detector needs gcc.
		m := m.in(t)
		require.NotContains(t, m.must("bash", "-c", exports+"\nmake --dry-run test"), "-race")
		said, err := m.run("bash", "-c", exports+"\nmake test RACE=1")
		require.Error(t, err, said)
		require.Contains(t, said, "apt install gcc")
		require.NotContains(t, said, "go build")
	})

	for name, c := range map[string]struct{ page, before, start, client string }{
		"three": {"docs/cluster.md", "", "kvd --name m$i", "kvctl shard split"},
		"TLS":   {"docs/security.md", "kvctl cert init secure", "cd secure/members", "kvctl --context secure"},
	} {
		t.Run(name, func(t *testing.T) {
			m := m.in(t)
			first, dir := m.terminal(t, exports), clone
			if c.before != "" {
				first.enter(t, block(t, c.page, c.before))
				dir += "/secure"
			}
			first.enter(t, block(t, c.page, c.start))
			first.await(t, "ready to serve client requests", 3)
			require.Contains(t, m.must("bash", "-euc", exports+"\ncd "+dir+"\n"+block(t, c.page, c.client)), "OK\n")
			first.enter(t, block(t, "docs/cluster.md", "kill %1"), "wait")
			first.end(t)
			_, err := m.run("pidof", "kvd")
			require.Error(t, err, "members are left")
		})
	}
}

func output(t *testing.T, command ...string) string {
	t.Helper()
	out, err := exec.Command(command[0], command[1:]...).Output()
	require.NoError(t, err)
	return string(out)
}
