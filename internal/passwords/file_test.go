package passwords

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadReturnsSingleLinePasswordAndRejectsInvalidFiles(t *testing.T) {
	read := func(content string) (string, error) {
		path := filepath.Join(t.TempDir(), "password")
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		return ReadFile(path)
	}
	for _, content := range []string{"a b ", "a b \n", "a b \r\n\r\n", "\ufeffa b ", "\xff\xfea\x00 \x00b\x00 \x00\r\x00\n\x00"} {
		password, err := read(content)
		require.NoError(t, err, "%q", content)
		require.Equal(t, "a b ", password)
	}
	for content, want := range map[string]string{"\n": "is empty", "secret\nmore": "single line", strings.Repeat("secret", 13): "too long"} {
		_, err := read(content)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "secret")
	}
}
