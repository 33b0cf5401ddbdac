package main

import (
	"regexp"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// The bundle requests no values. Key names appear in two forms, so a new field needs no change
// here: as a field of type bytes, or quoted within a text (keyspace.Format).

const redacted = "REDACTED"

var (
	// quotedText also matches a quotation that was cut off.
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
			m.Clear(field) // no response has a map yet; its keys would need redaction too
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

// A command line may be that of any program that embeds kvd. So a value is kept only if its flag is
// known to be harmless, or if it is a number, size, duration or Boolean.
var (
	flagName     = regexp.MustCompile(`^--?[a-z][a-z0-9-]*$`)
	secretFlag   = regexp.MustCompile(`pass|secret|token$|keys?$|user`)
	harmlessFlag = regexp.MustCompile(`^--?(name|zone|join|initial-cluster(-state)?|log-level|metrics|read-mode|feature-gates|` +
		`auto-compaction-mode|tenant-(domain|ports))$|-(urls|file|dir)$`)
	harmlessValue = regexp.MustCompile(`^(true|false|(\d{1,12}(\.\d+)?([nmu]?s|m|h|[kKMGT]i?B?)?){1,3})$`)
)

// redactCommandLine returns the flags of a command line, without the program's name.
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
