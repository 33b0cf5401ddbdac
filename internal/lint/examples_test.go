package lint

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// parseSources parses the files of an example repository, given by path.
func parseSources(t *testing.T, sources map[string]string) (files []*goFile) {
	for path, source := range sources {
		files = append(files, parse(t, path, source))
	}
	return files
}

// requireProblems checks that a rule reported one problem for each text, and no other.
func requireProblems(t *testing.T, problems []string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		require.Contains(t, strings.Join(problems, "\n"), text)
	}
	require.Len(t, problems, len(texts))
}
