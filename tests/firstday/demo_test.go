package firstday

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestCommandsSuggestedByKvdDemoAndReadmeWork runs the exact commands that `kvd demo` prints and
// that the top of the README suggests.
func TestCommandsSuggestedByKvdDemoAndReadmeWork(t *testing.T) {
	if testing.Short() {
		t.Skip("a cluster of three")
	}
	programs := install(t)
	screen, err := os.Create(filepath.Join(t.TempDir(), "screen"))
	require.NoError(t, err)
	defer screen.Close()
	demo, err := cluster.StartProcess(cluster.ProcessOptions{Path: filepath.Join(programs, "kvd"), Args: []string{"demo"}, Log: screen,
		Env: []string{"PATH=" + programs + ":" + os.Getenv("PATH")}}) // only the first terminal has this PATH
	require.NoError(t, err)
	defer func() {
		_ = demo.Signal(os.Interrupt) // already exited, unless the test failed
		<-demo.Exited()
	}()

	var text string
	testcluster.Eventually(t, func(context.Context) error {
		select {
		case <-demo.Exited():
			t.Fatalf("the demo ended: %s", text)
		default:
		}
		content, err := os.ReadFile(screen.Name())
		if text = string(content); err == nil && !strings.Contains(text, "Ctrl-C ends") {
			err = errors.New("the demo does not say what to do next: " + text)
		}
		return err
	})
	_, paste, found := strings.Cut(text, "Paste into another terminal:")
	require.True(t, found, text)
	var lines, exports []string
	for line := range strings.Lines(paste) {
		command, indented := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "  ")
		switch {
		case strings.HasPrefix(command, "http://"):
			resp, err := http.Get(command)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, http.StatusOK, resp.StatusCode, command)
		case indented:
			lines = append(lines, command)
			if export, ok := strings.CutPrefix(command, "export "); ok {
				exports = append(exports, export)
			}
		}
	}
	last := len(lines) - 1
	require.Contains(t, lines[last], "kill -9 ")
	first := newShell(t, "/nonexistent")
	first.run(t, strings.Join(lines[:last], "\n"))
	second := newShell(t, "/nonexistent", exports...)
	require.Len(t, exports, 2, "the README mentions two export lines")
	second.run(t, readPage(t, "README.md").Block(t, "kvctl put hello world"))
	// The README's revision is that of the first write, unless a failover has skipped revisions.
	created := regexp.MustCompile(`(\d+) +created`).FindStringSubmatch(second.run(t, "kvctl history hello"))
	require.NotNil(t, created)
	t.Logf("revision %s created the key", created[1])
	undo := strings.Replace(readPage(t, "README.md").Block(t, "kvctl undo"), "--to-rev 2", "--to-rev "+created[1], 1)
	require.Regexp(t, `(?s)^1\n.* deleted .*\nhello\nworld\n$`, second.run(t, undo))
	first.run(t, lines[last])
	require.Equal(t, "world\n", second.run(t, "kvctl get hello --print-value-only"))

	data := regexp.MustCompile(`Its data is in (\S+) `).FindStringSubmatch(text)
	require.NotNil(t, data, text)
	require.DirExists(t, data[1])
	require.NoError(t, demo.Signal(os.Interrupt))
	select {
	case <-demo.Exited():
		require.NoError(t, demo.Err())
	case <-testcluster.Context(t).Done():
		t.Fatal("the demo does not end")
	}
	require.NoDirExists(t, data[1])
	_, err = second.try(t, "kvctl get hello --command-timeout=1s")
	require.Error(t, err, "a member is left")
}
