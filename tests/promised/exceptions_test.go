package promised

import (
	"os"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// exceptions lists the released names that may be removed.
type exceptions struct {
	patterns []exception
	// used holds the line numbers of the patterns that have matched a name.
	used map[int]bool
}

type exception struct {
	line          int
	kind, pattern string
}

// readExceptions parses exceptions.txt. Each line is "KIND PATTERN: REASON", or a comment that
// starts with "#".
func readExceptions(t *testing.T) *exceptions {
	t.Helper()
	text, err := os.ReadFile("exceptions.txt")
	require.NoError(t, err)
	read := &exceptions{used: map[int]bool{}}
	number := 0
	for line := range strings.Lines(string(text)) {
		number++
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		what, reason, _ := strings.Cut(line, ": ")
		require.Greater(t, len(strings.Fields(reason)), 4, "exceptions.txt:%d: say why this may be lost", number)
		kind, pattern, _ := strings.Cut(what, " ")
		_, err := path.Match(pattern, "")
		require.NoError(t, err, "exceptions.txt:%d", number)
		read.patterns = append(read.patterns, exception{number, kind, pattern})
	}
	return read
}

// allows reports whether an exception permits removing the name, and marks that exception as used.
func (e *exceptions) allows(kind, name string) bool {
	for _, exception := range e.patterns {
		if exception.kind != kind {
			continue
		}
		if match, _ := path.Match(exception.pattern, name); match {
			e.used[exception.line] = true
			return true
		}
	}
	return false
}

// checkAllUsed fails the test if an exception of the given kind has matched nothing.
func (e *exceptions) checkAllUsed(t *testing.T, kind string) {
	t.Helper()
	for _, exception := range e.patterns {
		if exception.kind == kind && !e.used[exception.line] {
			t.Errorf("exceptions.txt:%d: no released commit has %s %s", exception.line, kind, exception.pattern)
		}
	}
}
