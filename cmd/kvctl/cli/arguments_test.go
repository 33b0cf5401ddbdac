package cli

import (
	"testing"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

func FuzzKeysAreReadAsTheyAreShown(f *testing.F) {
	f.Add([]byte("a\x00b"))
	f.Add([]byte(`"x`))
	f.Fuzz(func(t *testing.T, key []byte) {
		if len(key) == 0 {
			return
		}
		again, err := ParseKey(output.FormatKey(key), false)
		if err != nil || string(again) != string(key) {
			t.Fatalf("%q is shown as %s and read as %q: %v", key, output.FormatKey(key), again, err)
		}
	})
}
