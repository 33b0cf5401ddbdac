package firstday

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/docpage"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// readFile reads a file of the repository.
func readFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("..", "..", path))
	require.NoError(t, err)
	return string(content)
}

func readPage(t *testing.T, path string) *docpage.Page {
	t.Helper()
	return docpage.Parse(readFile(t, path))
}

// guide runs the command blocks of one documentation page in a shell.
type guide struct {
	t    *testing.T
	page *docpage.Page
	sh   *shell
	// replacements are pairs of an example value in the page and the test's value for it.
	replacements []string
}

// openGuide reads the page docs/name, or the sections of the task with that name. Unlike follow, it
// does not require that all blocks are run.
func openGuide(t *testing.T, name string, sh *shell, replacements []string) *guide {
	return &guide{t: t, page: docpage.Parse(guideText(t, name)), sh: sh, replacements: replacements}
}

// follow tests the page docs/name in a subtest, by calling steps to run the page's commands. The
// test fails if the page has an sh code block that steps did not use.
func follow(t *testing.T, name string, sh *shell, replacements []string, steps func(*testing.T, *guide)) {
	t.Helper()
	passed := t.Run(name, func(t *testing.T) {
		g := openGuide(t, name, sh, replacements)
		steps(t, g)
		for block := range g.page.Pending {
			t.Errorf("no test runs this block of %s:\n%s", name, block)
		}
	})
	if !passed {
		t.FailNow() // later pages depend on this one's result
	}
}

// needs skips the test of this page if a program is not installed, because the README requires only
// make and Go for running the tests.
func (g *guide) needs(program string) {
	if _, err := exec.LookPath(program); err != nil {
		g.t.Skipf("%s is not installed", program)
	}
}

// commands returns the page's first code block that contains text, with the example values replaced
// by the test's values.
func (g *guide) commands(text string) string {
	g.t.Helper()
	return strings.NewReplacer(g.replacements...).Replace(g.page.Block(g.t, text))
}

// run runs the code block that contains text. The block must succeed, and run returns its standard
// output.
func (g *guide) run(text string) string {
	g.t.Helper()
	return g.sh.run(g.t, g.commands(text))
}

// retry runs the code block that contains text until it succeeds. Use it for commands that fail
// until the cluster has settled.
func (g *guide) retry(text string) string {
	g.t.Helper()
	return g.sh.retry(g.t, g.commands(text))
}

func (s *shell) retry(t *testing.T, commands string) (out string) {
	t.Helper()
	testcluster.Eventually(t, func(context.Context) (err error) {
		out, err = s.try(t, commands)
		return err
	})
	return out
}

// job is a command that keeps running in its own terminal.
type job struct {
	*cluster.Process
	log string
}

// start runs the code block that contains text in the background. The block must consist of one
// long-running command.
func (g *guide) start(text string) *job {
	g.t.Helper()
	return g.sh.start(g.t, "exec "+g.commands(text))
}

// startMembers runs commands that start three members in the background, and waits until they serve
// clients. Stopping the returned job stops the members with the commands from docs/cluster.md.
func (g *guide) startMembers(commands string) *job {
	g.t.Helper()
	stop := readPage(g.t, "docs/cluster.md").Block(g.t, "kill %1")
	// If the test process dies, the kernel kills only the shell. Start each member with a
	// parent-death signal, so that it dies with the shell.
	const kvd = `kvd() { if type setpriv >/dev/null; then exec setpriv --pdeathsig KILL kvd "$@"; else exec kvd "$@"; fi; }`
	j := g.sh.start(g.t, kvd+"\ntrap '"+stop+"' TERM\n"+commands+"\nwait || wait")
	j.await(g.t, "ready to serve client requests", 3)
	return j
}

func (s *shell) start(t *testing.T, script string) *job {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "screen"))
	require.NoError(t, err)
	defer log.Close()
	line := s.bash("-c", s.exports+script)
	process, err := cluster.StartProcess(cluster.ProcessOptions{Path: line[0], Args: line[1:], Dir: s.dir, Log: log})
	require.NoError(t, err)
	j := &job{process, log.Name()}
	t.Cleanup(func() {
		j.stop()
		if t.Failed() {
			screen := j.screen()
			t.Logf("%s\nends with:\n%s", script, screen[max(0, len(screen)-8<<10):])
		}
	})
	return j
}

func (j *job) screen() string {
	content, _ := os.ReadFile(j.log) // start created the file
	return string(content)
}

// await waits until the job has printed text the given number of times.
func (j *job) await(t *testing.T, text string, times int) {
	t.Helper()
	testcluster.Eventually(t, func(context.Context) error {
		if strings.Count(j.screen(), text) < times {
			return errors.New("the command has not printed " + text)
		}
		return nil
	})
}

func (j *job) stop() {
	_ = j.Signal(syscall.SIGTERM) // it may have exited already
	<-j.Exited()
}

func (j *job) kill() {
	_ = j.Signal(syscall.SIGKILL) // it may have exited already
	<-j.Exited()
}
