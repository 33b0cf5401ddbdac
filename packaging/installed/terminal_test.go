package installed

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// terminal is a shell in the test container. Tests send it commands line by line, as a user would
// type them.
type terminal struct {
	keys  io.WriteCloser
	ended chan error

	mu     sync.Mutex
	screen bytes.Buffer
}

func (m *machine) terminal(t *testing.T, lines ...string) *terminal {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*stepTimeout)
	t.Cleanup(cancel)
	shell := m.command(ctx, "bash")
	s := &terminal{ended: make(chan error, 1)}
	shell.Stdout, shell.Stderr = s, s
	var err error
	s.keys, err = shell.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, shell.Start())
	go func() { s.ended <- shell.Wait() }()
	s.enter(t, lines...)
	return s
}

// Write implements io.Writer. It appends the shell's output to s.screen.
func (s *terminal) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.screen.Write(text)
}

func (s *terminal) shows() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.screen.String()
}

func (s *terminal) enter(t *testing.T, lines ...string) {
	t.Helper()
	for _, line := range lines {
		_, err := io.WriteString(s.keys, line+"\n")
		require.NoError(t, err, s.shows())
	}
}

// await waits until the shell's output contains text at least the given number of times.
func (s *terminal) await(t *testing.T, text string, times int) {
	t.Helper()
	deadline, tick := time.After(3*stepTimeout), time.NewTicker(50*time.Millisecond)
	defer tick.Stop()
	for strings.Count(s.shows(), text) < times {
		select {
		case <-tick.C:
		case err := <-s.ended:
			t.Fatalf("the shell has ended (%v):\n%s", err, s.shows())
		case <-deadline:
			t.Fatalf("%q is not there %d times:\n%s", text, times, s.shows())
		}
	}
}

// end closes the shell's input, waits for the shell to exit, and returns all its output.
func (s *terminal) end(t *testing.T) string {
	t.Helper()
	require.NoError(t, s.keys.Close())
	require.NoError(t, <-s.ended, "%s", s.shows())
	return s.shows()
}

// block returns the first sh code block that contains text in the Markdown file page. A block
// inside a list keeps its indentation, which the shell ignores.
func block(t *testing.T, page, text string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("..", "..", page))
	require.NoError(t, err)
	for _, part := range strings.Split(string(content), "```sh\n")[1:] {
		if commands, _, _ := strings.Cut(part, "```"); strings.Contains(commands, text) {
			return strings.TrimSpace(commands)
		}
	}
	t.Fatalf("%s has no commands with %q", page, text)
	return ""
}
