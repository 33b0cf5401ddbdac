package main

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// showKey formats a key so that it is readable and readKey can parse it. The key is quoted as a Go
// string if it is empty or unprintable, begins with a quote or a parenthesis, or begins or ends
// with whitespace.
func showKey(key []byte) string {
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

// readKey parses a key argument. An argument that begins with a double quote is a Go string
// literal. Otherwise it is taken literally, or with Go's escape sequences if escaped is set.
func readKey(argument string, escaped bool) ([]byte, error) {
	written := argument
	switch {
	case strings.HasPrefix(written, `"`):
	case escaped:
		written = `"` + written + `"`
	default:
		return checkKey(argument)
	}
	key, err := strconv.Unquote(written)
	if err != nil {
		return nil, fmt.Errorf("%s is not a valid Go string literal", written)
	}
	return checkKey(key)
}

func checkKey(key string) ([]byte, error) {
	if key == "" {
		return nil, errors.New("the key is empty")
	}
	return []byte(key), nil
}

// showBound formats a shard boundary. Boundaries that are not user keys are put in parentheses.
func showBound(key []byte, internal bool, open string) string {
	switch {
	case internal && len(key) == 0:
		return "(internal)" // where the internal key space begins
	case internal:
		return "(internal " + showKey(key) + ")"
	case len(key) == 0:
		return "(" + open + ")"
	}
	return showKey(key)
}
