package output

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Key formats a key so that it is readable and parse.Key can parse it. The key is quoted as a Go
// string if it is empty or unprintable, begins with a quote or a parenthesis, or begins or ends
// with whitespace.
func Key(key []byte) string {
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

// Bound formats a shard boundary. Boundaries that are not user keys are put in parentheses.
func Bound(key []byte, internal bool, open string) string {
	switch {
	case internal && len(key) == 0:
		return "(internal)" // where the internal key space begins
	case internal:
		return "(internal " + Key(key) + ")"
	case len(key) == 0:
		return "(" + open + ")"
	}
	return Key(key)
}
