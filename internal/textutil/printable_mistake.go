package textutil

import (
	"regexp"
	"slices"
)

// Mistake is a sign that a name, such as a path or a key prefix, is not what the operator meant.
type Mistake struct {
	Pattern *regexp.Regexp
	Cause   string
}

// pasted lists the mistakes that copying leaves in any kind of name.
var pasted = []Mistake{
	{regexp.MustCompile(`^["'\p{Pi}\p{Pf}„‚]|["'\p{Pi}\p{Pf}]$`), "the quotes are part of the name"},
	{regexp.MustCompile(`^[\s\pZ\p{Cf}]|[\s\pZ\p{Cf}]$`), "the name begins or ends with a space or an invisible character"},
}

// FindMistake returns the cause of the first mistake in name, or "". It looks for quotes and spaces
// around the name, and then for the given mistakes.
func FindMistake(name string, more []Mistake) string {
	for _, m := range slices.Concat(pasted, more) {
		if m.Pattern.MatchString(name) {
			return m.Cause
		}
	}
	return ""
}
