package output

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOneLineEscapesUnprintableCharacters(t *testing.T) {
	for text, want := range map[string]string{
		"":                   "",
		"m1, größer":         "m1, größer",
		"a\nb\tc\x1b[31m":    `a\nb\tc\x1b[31m`,
		"it's \u202e\x00 so": `it's \u202e\x00 so`,
	} {
		require.Equal(t, want, OneLine(text))
	}
}

func TestCountsArePluralized(t *testing.T) {
	for n, want := range map[int]string{0: "0 keys", 1: "1 key", 2: "2 keys"} {
		require.Equal(t, want, FormatCount(n, "key"))
	}
	require.Equal(t, "2 watches", FormatCount(2, "watch"))
}

func TestShowRatePrintsOneDecimalBelowTen(t *testing.T) {
	for rate, want := range map[float64]string{0: "0", 0.25: "0.2", 9.94: "9.9", 9.96: "10", 12345.6: "12346"} {
		require.Equal(t, want, FormatRate(rate))
	}
}

func TestShellWordsAreSafeToPrint(t *testing.T) {
	for word, want := range map[string]string{"m1": "m1", "a b;c": "'a b;c'", "it's\n\\\x1b": `$'it\x27s\x0a\x5c\x1b'`} {
		require.Equal(t, want, ShellWord(word))
	}
}
