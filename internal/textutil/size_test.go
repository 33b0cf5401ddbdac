package textutil

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseAcceptsByteSizesAndRejectsAmbiguousOnes(t *testing.T) {
	for text, want := range map[string]uint64{
		"0": 0, "0GiB": 0, " 2GiB ": 2 << 30, "1.5 MiB": 3 << 19, "1,000": 1000, "1,048,576": 1 << 20, "1,000,000 kB": 1e9, "1,000.5kB": 1000500,
		"1717986918.4": 1717986918,
	} {
		got, err := ParseSize(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"", "1,5GiB", "1,500GiB", "0,500", "1,5", "1.000,5MB", "1,000,0", ",5GiB", "0.5", "1.5 B", "1.500", "-1", "2 gallons"} {
		_, err := ParseSize(text)
		require.Error(t, err, text)
	}
}
