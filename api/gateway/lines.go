package gateway

import (
	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/proto"
)

// lineJSON is a marshaler that includes the final newline in each message of a stream. A separate
// write would send the newline of a large message as an HTTP chunk of its own, and some clients
// parse every chunk as JSON.
type lineJSON struct{ runtime.Marshaler }

// Marshal implements runtime.Marshaler.
func (m lineJSON) Marshal(v any) ([]byte, error) {
	text, err := m.Marshaler.Marshal(v)
	if _, unary := v.(proto.Message); unary || err != nil {
		return text, err
	}
	// A stream wraps each message in a map, with the key "result" or "error".
	return append(text, '\n'), nil
}

// Delimiter implements runtime.Delimited.
func (lineJSON) Delimiter() []byte { return nil }
