package output

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// OneLine escapes unprintable characters in a server's text, so that it can neither break a line
// nor control the terminal.
func OneLine(text string) string { return textutil.OneLine(text) }

// FormatCount formats a count with its noun in singular or plural, such as "2 keys".
func FormatCount[N int | int64 | uint32 | uint64](n N, noun string) string {
	switch {
	case n == 1:
	case strings.HasSuffix(noun, "ch"):
		noun += "es"
	default:
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// FormatRate formats a rate per second, with one decimal place below 10.
func FormatRate(rate float64) string {
	if rate > 0 && rate < 9.95 {
		return strconv.FormatFloat(rate, 'f', 1, 64)
	}
	return strconv.FormatFloat(rate, 'f', 0, 64)
}

// FormatTraffic formats reads and writes per second, or question marks if they are unknown.
func FormatTraffic(t *kvdpb.Traffic) (reads, writes string) {
	if t == nil {
		return "?", "?"
	}
	return FormatRate(t.Reads), FormatRate(t.Writes)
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

// FormatKey formats a key so that it is readable and cli.ParseKey can parse it. The key is
// quoted as a Go string if it is empty or unprintable, begins with a quote or a parenthesis, or
// begins or ends with whitespace.
func FormatKey(key []byte) string {
	s := string(key)
	if s == "" || !utf8.ValidString(s) || s[0] == '"' || s[0] == '(' || strings.TrimSpace(s) != s {
		return strconv.Quote(s)
	}
	for _, r := range s {
		if !unicode.IsPrint(r) {
			return strconv.Quote(s)
		}
	}
	return s
}

// FormatBound formats a shard boundary. Boundaries that are not user keys are put in parentheses.
func FormatBound(key []byte, internal bool, open string) string {
	switch {
	case internal && len(key) == 0:
		return "(internal)" // where the internal key space begins
	case internal:
		return "(internal " + FormatKey(key) + ")"
	case len(key) == 0:
		return "(" + open + ")"
	}
	return FormatKey(key)
}

// FormatSize formats a size with a decimal unit, as etcdctl formats the database size. A negative
// size is unknown.
func FormatSize(size int64) string {
	if size < 0 {
		return "?"
	}
	return humanize.Bytes(uint64(size))
}

// FormatSeconds formats a duration in the largest unit that gives a value of at least 2.
func FormatSeconds(seconds int64) string {
	d := time.Duration(seconds) * time.Second
	for _, unit := range []struct {
		size time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "h"}, {time.Minute, "min"}} {
		if d >= 2*unit.size {
			return fmt.Sprintf("%d %s", d/unit.size, unit.name)
		}
	}
	return fmt.Sprintf("%d s", seconds)
}

// FormatTime formats a time with its date and zone, so that it is unambiguous.
func FormatTime(t time.Time) string { return t.Format("2006-01-02 15:04:05 MST") }

// MemberName returns the member's name, escaped for display, or else its ID in hexadecimal.
func MemberName(name string, id uint64) string {
	return cmp.Or(OneLine(name), strconv.FormatUint(id, 16))
}

// WriteReport writes a report, followed by the members that did not respond.
func WriteReport(w io.Writer, out *strings.Builder, silent []*kvdpb.SilentMember) error {
	for _, m := range silent {
		fmt.Fprintf(out, "%s is not included: %s\n", MemberName(m.Name, m.MemberId), OneLine(m.Why))
	}
	_, err := io.WriteString(w, out.String())
	return err
}

// MemberVersion formats a member's kvd version for display.
func MemberVersion(m *kvdpb.MemberVersion) string {
	switch {
	case !m.Connected:
		return "(no answer)"
	case m.Version == "":
		return "(the first release)"
	}
	return OneLine(m.Version)
}
