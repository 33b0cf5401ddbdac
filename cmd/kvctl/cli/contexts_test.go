package cli

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"
)

const sample = `# My clusters
current: 007
contexts:
  007: # production
    endpoints: a:1, b:2
    cacert: ca.crt
    cert: ~/client.crt
    key: /client.key
`

func saved(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "contexts.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestContextsFileIsReadAndEditedInAnyTextEncoding(t *testing.T) {
	t.Setenv("HOME", "/home/me")
	utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(sample)
	require.NoError(t, err)
	for name, text := range map[string]string{
		"plain": sample, "BOM and CRLF": "\ufeff" + strings.ReplaceAll(sample, "\n", "\r\n"), "UTF-16": utf16,
		"list": strings.Replace(sample, "a:1, b:2", "\n      - a:1\n      - b:2", 1), "markers": "---\n" + sample + "---\n",
	} {
		path := saved(t, text)
		for range 2 {
			f, err := loadContextsFile(path)
			require.NoError(t, err, name)
			c, err := f.Get(f.Current)
			require.NoError(t, err, name)
			require.Equal(t, &Context{
				Endpoints: Endpoints{"a:1", "b:2"}, CACert: filepath.Join(filepath.Dir(path), "ca.crt"), Cert: "/home/me/client.crt", Key: "/client.key",
			}, c, name)
			require.NoError(t, editContextsFile(path, func(e *ContextsEditor) error { return e.Set("true", Context{Endpoints: Endpoints{"c:3"}}) }))
		}
		edited, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Regexp(t, `(?s)# My clusters\n.*# production\n.*c:3`, string(edited), name)
	}
}

func TestInvalidFileIsReportedAndNotOverwritten(t *testing.T) {
	for text, want := range map[string]string{
		strings.Replace(sample, "cacert", "ca-cert", 1):  `line 6: unknown key "ca-cert"`,
		strings.Replace(sample, "    key", "\tkey", 1):   "line 8 is indented with a tab",
		sample + "---\ncurrent: other\n":                 "several YAML documents",
		sample + "current: other\n":                      "already defined",
		"contexts:\n  - name: prod\n":                    "line 2: unexpected kind of value",
		"current: a\ncontexts:\n  a: {user: root}\n":     "has no endpoints",
		"current: b\ncontexts:\n  a: {endpoints: a:1}\n": `has no context "b"`,
	} {
		path := saved(t, text)
		require.ErrorContains(t, editContextsFile(path, func(e *ContextsEditor) error { return e.Use(e.Current) }), want)
		after, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, text, string(after))
	}
}

func TestConcurrentEditsThroughSymlinkAreAllSaved(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	target := saved(t, sample)
	require.NoError(t, os.Symlink(target, link))
	var editors sync.WaitGroup
	for _, name := range []string{"a", "b", "c"} {
		editors.Go(func() {
			assert.NoError(t, editContextsFile(link, func(e *ContextsEditor) error { return e.Set(name, Context{Endpoints: Endpoints{name}}) }))
		})
	}
	editors.Wait()
	require.NoError(t, editContextsFile(link, func(e *ContextsEditor) error { return e.Delete("007") }))
	f, err := loadContextsFile(target)
	require.NoError(t, err)
	require.Equal(t, []string{"a", "b", "c"}, f.Names())
	require.Empty(t, f.Current)
}
