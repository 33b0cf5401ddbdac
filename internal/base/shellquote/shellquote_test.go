package shellquote

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQuoteAddsQuotesOnlyWhereNeeded(t *testing.T) {
	for _, c := range []struct{ word, alsoSafe, want string }{
		{"/var/lib/kvd-1/a_B.c+d@e%f", "", "/var/lib/kvd-1/a_B.c+d@e%f"},
		{"", "", "''"},
		{"a b", "", "'a b'"},
		{"it's", "", `'it'\''s'`},
		{"$HOME", "", "'$HOME'"},
		{"żółw", "", "'żółw'"},
		{"\xff", "", "'\xff'"},
		{"host:2379", "", "'host:2379'"},
		{"host:2379", ":", "host:2379"},
		{"a=b,c", ":", "'a=b,c'"},
		{"a=b,c", ":=,", "a=b,c"},
	} {
		require.Equal(t, c.want, Quote(c.word, c.alsoSafe), "%q with %q also safe", c.word, c.alsoSafe)
	}
}

func TestQuotedWordsPassThroughShellUnchanged(t *testing.T) {
	words := []string{"", "''", "two words", "$HOME", "żółw"}
	for c := rune(1); c < 128; c++ {
		words = append(words, string(c), "a"+string(c)+"b")
	}
	script := `printf '%s\0'`
	for _, word := range words {
		script += " " + Quote(word, ":=,")
	}
	shell := exec.CommandContext(t.Context(), "sh", "-c", script)
	shell.Dir = t.TempDir()
	out, err := shell.Output()
	require.NoError(t, err)
	require.Equal(t, strings.Join(words, "\x00")+"\x00", string(out))
}
