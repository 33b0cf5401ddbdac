package output

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShowKeyQuotesUnprintableAndAmbiguousKeys(t *testing.T) {
	for key, want := range map[string]string{
		"/debian/x":   "/debian/x",
		"mit Blank":   "mit Blank",
		"ü":           "ü",
		" front":      `" front"`,
		"tail\t":      `"tail\t"`,
		"a\x00":       `"a\x00"`,
		"\xff":        `"\xff"`,
		`"quoted"`:    `"\"quoted\""`,
		`in"side\x00`: `in"side\x00`,
		"\u200b":      `"\u200b"`,
		"":            `""`,
	} {
		require.Equal(t, want, FormatKey([]byte(key)))
	}
	require.Equal(t, "(internal lease)", FormatBound([]byte("lease"), true, "end"))
	require.Equal(t, "(start)", FormatBound(nil, false, "start"))
	require.Equal(t, `"(end)"`, FormatBound([]byte("(end)"), false, "end"), "a key is not taken for the end")
}

func TestShowSizeFormatsBytesWithDecimalUnits(t *testing.T) {
	for size, want := range map[int64]string{
		-1: "?", 0: "0 B", 999: "999 B", 1000: "1.0 kB", 9949: "9.9 kB", 9950: "10 kB", 999499: "999 kB", 1e6: "1.0 MB",
		20480: "20 kB", 5_000_000_000: "5.0 GB", 1 << 62: "4.6 EB",
	} {
		require.Equal(t, want, FormatSize(size), size)
	}
}
