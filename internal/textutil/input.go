package textutil

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// UTF8Reader returns a reader that drops a byte-order mark, and converts UTF-16 with such a mark to
// UTF-8. Other input passes unchanged.
func UTF8Reader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// YAMLMistake returns the first common mistake in a file that YAML cannot parse, and its line. The
// parser reports only the effects of such mistakes. The error is nil if there is none.
func YAMLMistake(content []byte) (line int, _ error) {
	content, _ = io.ReadAll(UTF8Reader(bytes.NewReader(content))) // the decoders replace invalid input
	for text := range strings.Lines(string(content)) {
		line++
		rest := strings.TrimLeft(text, " \t")
		switch {
		case strings.Contains(text, "\x00"):
			return line, fmt.Errorf("line %d contains zero bytes, so it may be UTF-16 without a byte-order mark: save the file as UTF-8", line)
		case !utf8.ValidString(text):
			return line, fmt.Errorf("line %d is not valid UTF-8: save the file as UTF-8", line)
		case strings.TrimLeft(rest, "\r\n") == "" || strings.HasPrefix(strings.TrimLeft(text, " "), "#"):
		case strings.Contains(text[:len(text)-len(rest)], "\t"):
			return line, fmt.Errorf("line %d is indented with a tab, which YAML does not allow: use spaces", line)
		case strings.HasPrefix(rest, "```"):
			return line, fmt.Errorf("line %d is a code fence, probably copied from a web page: remove it", line)
		case strings.Contains(text, "\u00a0"):
			return line, fmt.Errorf("line %d contains a no-break space, probably copied from a web page: use a normal space", line)
		}
	}
	return 0, nil
}

// ParseYAMLBool accepts YAML's words for true and false in any case, including yes, no, on and off.
func ParseYAMLBool(text string) (value, ok bool) {
	var parsed *bool
	node := yaml.Node{Kind: yaml.ScalarNode, Value: strings.ToLower(text)}
	if node.Decode(&parsed) != nil || parsed == nil {
		return false, false
	}
	return *parsed, true
}

// NameMistake is a sign that a name, such as a path or a key prefix, is not what the operator
// meant.
type NameMistake struct {
	Pattern *regexp.Regexp
	Cause   string
}

// pasted lists the mistakes that copying leaves in any kind of name.
var pasted = []NameMistake{
	{regexp.MustCompile(`^["'\p{Pi}\p{Pf}„‚]|["'\p{Pi}\p{Pf}]$`), "the quotes are part of the name"},
	{regexp.MustCompile(`^[\s\pZ\p{Cf}]|[\s\pZ\p{Cf}]$`), "the name begins or ends with a space or an invisible character"},
}

// FindNameMistake returns the cause of the first mistake in name, or "". It looks for quotes and
// spaces around the name, and then for the given mistakes.
func FindNameMistake(name string, more []NameMistake) string {
	for _, m := range slices.Concat(pasted, more) {
		if m.Pattern.MatchString(name) {
			return m.Cause
		}
	}
	return ""
}
