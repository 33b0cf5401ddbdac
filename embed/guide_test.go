package embed_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEmbeddingGuideMatchesExampleCodeAndGoMod(t *testing.T) {
	read := func(path string) string {
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		return strings.ReplaceAll(string(content), "\t", "")
	}
	guide := read("../docs/embedding.md")
	code := regexp.MustCompile("(?s)```go\n(.*?)```").FindStringSubmatch(guide)
	require.NotNil(t, code)
	require.Contains(t, read("example_test.go"), code[1])
	pinned := regexp.MustCompile("(?m)^\\| `(\\S+)` \\|").FindAllStringSubmatch(guide, -1)
	require.NotEmpty(t, pinned)
	for _, module := range pinned {
		require.Contains(t, read("../go.mod"), "\n"+module[1]+" v")
	}
}
