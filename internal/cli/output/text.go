package output

import (
	"fmt"
	"strconv"
	"strings"

	"al.essio.dev/pkg/shellescape"

	"github.com/kvd-io/kvd/internal/base/printable"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// OneLine escapes unprintable characters in a server's text, so that it can neither break a line
// nor control the terminal.
func OneLine(text string) string { return printable.Line(text) }

// Count formats a count with its noun in singular or plural, such as "2 keys".
func Count[N int | int64 | uint32 | uint64](n N, noun string) string {
	switch {
	case n == 1:
	case strings.HasSuffix(noun, "ch"):
		noun += "es"
	default:
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Rate formats a rate per second, with one decimal place below 10.
func Rate(rate float64) string {
	if rate > 0 && rate < 9.95 {
		return strconv.FormatFloat(rate, 'f', 1, 64)
	}
	return strconv.FormatFloat(rate, 'f', 0, 64)
}

// Traffic formats reads and writes per second, or question marks if they are unknown.
func Traffic(t *kvdpb.Traffic) (reads, writes string) {
	if t == nil {
		return "?", "?"
	}
	return Rate(t.Reads), Rate(t.Writes)
}

// ShellWord quotes an argument for a shell where that is needed. It writes unprintable characters
// as escapes in $'...', so that the result is safe to print too.
func ShellWord(word string) string {
	if OneLine(word) == word {
		return shellescape.Quote(word)
	}
	var out strings.Builder
	for _, b := range []byte(word) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			fmt.Fprintf(&out, `\x%02x`, b)
		} else {
			out.WriteByte(b)
		}
	}
	return "$'" + out.String() + "'"
}
