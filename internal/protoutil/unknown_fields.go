package protoutil

import (
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// UnknownFieldError means that something was written by a newer build of kvd.
type UnknownFieldError struct {
	// What describes the unknown item.
	What string
}

func (e *UnknownFieldError) Error() string {
	return fmt.Sprintf("%s was written by a newer kvd, which this one does not understand: "+
		"upgrade this member to the version of the others; its data is intact", e.What)
}

// CheckKnownFields returns an [UnknownFieldError] if the message, or one that it holds, has a field
// that this build does not know. It must never guess: any field that is not in the message's own
// descriptor is unknown, whatever it may mean.
//
// If a replica applied an entry from a newer build and ignored one of its fields, it would diverge
// from the other replicas. Replicas therefore check first, and stop with this error, which tells
// the operator what to do.
func CheckKnownFields(m proto.Message) error {
	if m == nil {
		return nil
	}
	if name := findUnknown(m.ProtoReflect()); name != "" {
		return &UnknownFieldError{fmt.Sprintf("a field of %s", name)}
	}
	return nil
}

// findUnknown returns the type name of the first message that has an unknown field, searching m and
// its nested messages. It returns an empty name if there is none.
func findUnknown(m protoreflect.Message) (name protoreflect.Name) {
	if len(m.GetUnknown()) > 0 {
		return m.Descriptor().Name()
	}
	for _, f := range messageFields(m.Descriptor()) {
		switch {
		case !m.Has(f):
		case f.IsList():
			list := m.Get(f).List()
			for i := 0; i < list.Len() && name == ""; i++ {
				name = findUnknown(list.Get(i).Message())
			}
		default:
			name = findUnknown(m.Get(f).Message())
		}
		if name != "" {
			break
		}
	}
	return name
}

// fieldsByType caches messageFields. It has one entry for each message type of this build.
var fieldsByType sync.Map

// messageFields returns the fields of a message type that hold a nested message or a list of
// messages. Visiting only these fields is much cheaper than Message.Range. The cost matters,
// because every cross-shard transaction is checked for unknown fields.
func messageFields(d protoreflect.MessageDescriptor) []protoreflect.FieldDescriptor {
	if cached, ok := fieldsByType.Load(d); ok {
		return cached.([]protoreflect.FieldDescriptor)
	}
	var fields []protoreflect.FieldDescriptor
	for i := range d.Fields().Len() {
		if f := d.Fields().Get(i); f.Message() != nil && !f.IsMap() {
			fields = append(fields, f)
		}
	}
	fieldsByType.Store(d, fields)
	return fields
}
