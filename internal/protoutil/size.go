package protoutil

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	// A decoded message takes messageBytes, including the pointer to it, plus fieldBytes for each
	// field of its type. A string or byte slice in a list takes headerBytes besides its contents.
	messageBytes = 56
	fieldBytes   = 16
	headerBytes  = 24
)

// EncodedMessage receives a message of any type without decoding it. Pass its Target to gRPC.
type EncodedMessage struct{ empty emptypb.Empty }

// Target returns the message to receive into. It keeps all fields as unknown fields.
func (e *EncodedMessage) Target() proto.Message { return &e.empty }

func (e *EncodedMessage) bytes() []byte { return e.empty.ProtoReflect().GetUnknown() }

// Len returns the encoded size.
func (e *EncodedMessage) Len() int64 { return int64(len(e.bytes())) }

// Overhead calls the function DecodingOverhead for this message.
func (e *EncodedMessage) Overhead(m proto.Message) int64 { return DecodingOverhead(e.bytes(), m) }

// DecodingOverhead returns how much more memory than len(encoded) a message takes if it is decoded
// into m.
func DecodingOverhead(encoded []byte, m proto.Message) int64 {
	return overhead(encoded, m.ProtoReflect().Descriptor(), 0)
}

// Decode decodes the message into m. Its error has the code that gRPC uses for a malformed request.
func (e *EncodedMessage) Decode(m proto.Message) error {
	if err := proto.Unmarshal(e.bytes(), m); err != nil {
		return status.Errorf(codes.Internal, "kvd: cannot decode the request: %v", err)
	}
	return nil
}

// FixedSize returns the memory of an empty message of m's type.
func FixedSize(m proto.Message) int64 { return fixedSize(m.ProtoReflect().Descriptor()) }

func fixedSize(d protoreflect.MessageDescriptor) int64 {
	return messageBytes + fieldBytes*int64(d.Fields().Len())
}

// overhead stops at a malformed field and at the recursion limit, as decoding does.
func overhead(b []byte, d protoreflect.MessageDescriptor, depth int) (total int64) {
	for len(b) > 0 && depth <= protowire.DefaultRecursionLimit {
		number, kind, tag := protowire.ConsumeTag(b)
		if tag < 0 {
			break
		}
		n := protowire.ConsumeFieldValue(number, kind, b[tag:])
		if n < 0 {
			break
		}
		switch f := d.Fields().ByNumber(number); {
		case f == nil:
		case f.Message() != nil && kind == protowire.BytesType:
			nested, _ := protowire.ConsumeBytes(b[tag:])
			total += fixedSize(f.Message()) + overhead(nested, f.Message(), depth+1)
		case !f.IsList():
		case f.Kind() == protoreflect.StringKind || f.Kind() == protoreflect.BytesKind:
			total += headerBytes
		default: // each byte can be a number of 8 bytes
			total += 8 * int64(n)
		}
		b = b[tag+n:]
	}
	return total
}

// ExpandsWhenDecoded reports whether m's type has fields that are messages or lists. Without them,
// the decoded size is close to the encoded size.
func ExpandsWhenDecoded(m proto.Message) bool {
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.IsList() || f.Message() != nil {
			return true
		}
	}
	return false
}
