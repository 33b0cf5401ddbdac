package textutil

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestYAMLMistakeNamesTheFirstMistakeAndItsLine(t *testing.T) {
	for content, want := range map[string]string{
		"a:\n\tb: 1\n```":                "line 2 is indented with a tab",
		"a:\r\n \t# b\r\n":               "line 2 is indented with a tab",
		"\xff\xfea\x00\n\x00\t\x00b\x00": "line 2 is indented with a tab",
		"\ufeff# a\u00a0b\n```yaml\n":    "line 2 is a code fence",
		"\t\na:\u00a0b":                  "line 2 contains a no-break space",
		"a:\n# gr\xfc\xdfe":              "line 2 is not valid UTF-8",
		"a\n\x00b\x00":                   "line 2 contains zero bytes",
	} {
		line, err := YAMLMistake([]byte(content))
		require.ErrorContains(t, err, want, "%q", content)
		require.Equal(t, 2, line)
	}
	_, err := YAMLMistake([]byte("a: b: c\n"))
	require.NoError(t, err)
}

func TestYAMLBooleansAreParsedInAnyCase(t *testing.T) {
	for text, want := range map[string]bool{"y": true, "yEs": true, "ON": true, "True": true, "n": false, "No": false, "off": false, "false": false} {
		value, ok := ParseYAMLBool(text)
		require.True(t, ok, text)
		require.Equal(t, want, value, text)
	}
	for _, text := range []string{"", "~", "null", "1", "0", "t", "maybe"} {
		_, ok := ParseYAMLBool(text)
		require.False(t, ok, text)
	}
}
