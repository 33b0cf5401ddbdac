package known

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Error means that something was written by a newer build of kvd.
type Error struct {
	// What it is, in words.
	What string
}

func (e *Error) Error() string {
	return fmt.Sprintf("%s was written by a newer kvd, which this one does not understand: "+
		"upgrade this member to the version of the others; its data is intact", e.What)
}

// Check returns an *Error if the message, or one that it holds, has a field that this build does
// not know.
func Check(m proto.Message) error {
	if m == nil {
		return nil
	}
	if name := find(m.ProtoReflect()); name != "" {
		return &Error{fmt.Sprintf("a field of %s", name)}
	}
	return nil
}

// find names the first message with an unknown field; empty if there is none.
func find(m protoreflect.Message) (name protoreflect.Name) {
	if len(m.GetUnknown()) > 0 {
		return m.Descriptor().Name()
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				if name = find(v.List().Get(i).Message()); name != "" {
					break
				}
			}
		default:
			name = find(v.Message())
		}
		return name == ""
	})
	return name
}
