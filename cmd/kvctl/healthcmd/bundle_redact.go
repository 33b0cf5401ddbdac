package healthcmd

import (
	"regexp"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// redacted replaces sensitive text in a support bundle.
//
// The bundle never requests values, so only key names need redaction. They appear either in a field
// of type bytes, or quoted within a string (keyspace.Format). Both forms are redacted generically,
// so a new protobuf field needs no change here.

const redacted = "REDACTED"

var (
	// quotedText matches a double-quoted string, even if its closing quote was truncated.
	quotedText = regexp.MustCompile(`(?s)"(?:[^"\\]|\\.)*(?:"|\\?$)`)
	// urlUser matches the user and password of a URL.
	urlUser = regexp.MustCompile(`://[^/\s]*@`)
)

// redactText removes the credentials in URLs, and the key names unless they were requested.
func (b *bundle) redactText(text string) string {
	if !b.keyNames {
		text = quotedText.ReplaceAllLiteralString(text, `"`+redacted+`"`)
	}
	return urlUser.ReplaceAllLiteralString(text, "://"+redacted+"@")
}

// redactMessage redacts all fields of a message in place, at any depth.
func (b *bundle) redactMessage(m protoreflect.Message) {
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.IsMap():
			// No response has a map field yet. Drop any future one, because its keys would need
			// redaction too.
			m.Clear(field)
		case field.Kind() == protoreflect.BytesKind && !b.keyNames:
			m.Clear(field)
		case field.IsList():
			for i := range v.List().Len() {
				v.List().Set(i, b.redactValue(field, v.List().Get(i)))
			}
		default:
			m.Set(field, b.redactValue(field, v))
		}
		return true
	})
}

func (b *bundle) redactValue(field protoreflect.FieldDescriptor, v protoreflect.Value) protoreflect.Value {
	switch {
	case field.Kind() == protoreflect.StringKind:
		return protoreflect.ValueOfString(b.redactText(v.String()))
	case field.Message() != nil:
		b.redactMessage(v.Message())
	}
	return v
}

// These patterns decide which command-line values a support bundle may contain. The command line
// may belong to any program that embeds kvd. So a value is kept only if its flag is known to be
// harmless, or if the value is a number, size, duration or Boolean.
var (
	flagName     = regexp.MustCompile(`^--?[a-z][a-z0-9-]*$`)
	secretFlag   = regexp.MustCompile(`pass|secret|token$|keys?$|user`)
	harmlessFlag = regexp.MustCompile(`^--?(name|zone|join|initial-cluster(-state)?|log-level|metrics|read-mode|feature-gates|` +
		`auto-compaction-mode|tenant-(domain|ports))$|-(urls|file|dir)$`)
	harmlessValue = regexp.MustCompile(`^(true|false|(\d{1,12}(\.\d+)?([nmu]?s|m|h|[kKMGT]i?B?)?){1,3})$`)
)

// redactCommandLine returns the arguments of a command line without the program name, and with
// possibly secret values redacted.
func (b *bundle) redactCommandLine(args []string) (kept []string) {
	previous := "" // the flag that the next argument may belong to
	for _, arg := range args[min(len(args), 1):] {
		name, value, joined := strings.Cut(arg, "=")
		switch {
		case !flagName.MatchString(name) || secretFlag.MatchString(previous):
			kept, previous = append(kept, b.redactFlagValue(previous, arg)), ""
		case joined:
			kept, previous = append(kept, name+"="+b.redactFlagValue(name, value)), ""
		default:
			kept, previous = append(kept, name), name
		}
	}
	return kept
}

func (b *bundle) redactFlagValue(flag, value string) string {
	switch {
	case b.keyNames && strings.TrimLeft(flag, "-") == "initial-split-keys", harmlessFlag.MatchString(flag):
		return b.redactText(value)
	case flag != "" && !secretFlag.MatchString(flag) && harmlessValue.MatchString(value):
		return value
	}
	return redacted
}
