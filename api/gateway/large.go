package gateway

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"io"
	"regexp"
	"slices"
	"sync"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// largeMessage is the size in bytes from which a message takes the faster paths of largeJSON.
const largeMessage = 32 << 10

// bodies is a pool of buffers for large request bodies. Decoded messages do not refer to them.
var bodies = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// largeJSON is a marshaler with the same results as runtime.JSONPb, but it converts large messages
// in a fraction of the time. Such a conversion occupies a CPU, and delays other clients' requests.
type largeJSON struct{ *runtime.JSONPb }

// Marshal implements runtime.Marshaler. It allocates the buffer for a large message in advance,
// because a growing buffer is copied many times.
func (j largeJSON) Marshal(v any) ([]byte, error) {
	if m, ok := v.(proto.Message); ok {
		if size := proto.Size(m); size >= largeMessage {
			return j.MarshalAppend(make([]byte, 0, size+size/2), m) // base64 adds a third
		}
	}
	return j.JSONPb.Marshal(v)
}

// NewDecoder implements runtime.Marshaler. The standard decoder scans a value twice to find its
// end. That is unnecessary for a body that holds a single large message.
func (j largeJSON) NewDecoder(r io.Reader) runtime.Decoder {
	body, ok := r.(*jsonBody)
	if !ok || body.single < largeMessage {
		return j.JSONPb.NewDecoder(r)
	}
	return runtime.DecoderFunc(func(v any) error {
		text := bodies.Get().(*bytes.Buffer)
		defer bodies.Put(text)
		text.Reset()
		if _, err := text.ReadFrom(r); err != nil {
			return err
		}
		if put, ok := v.(*pb.PutRequest); ok && j.unmarshalPut(text.Bytes(), put) {
			return nil
		}
		if m, ok := v.(proto.Message); ok && j.UnmarshalOptions.Unmarshal(text.Bytes(), m) == nil {
			return nil
		}
		// The standard decoder ignores text after the value, and has its own error messages.
		return j.JSONPb.NewDecoder(text).Decode(v)
	})
}

// valueStart matches the JSON text before the value of a put.
var valueStart = regexp.MustCompile(`"value":\s*"`)

// unmarshalPut decodes the value of a put directly, because protojson would scan and copy it
// several times. It leaves the rest of the text to protojson, with a random marker as the value. If
// the marker arrives in the field Value, the right text was decoded. unmarshalPut returns false for
// any unusual input, which the caller must then decode as a whole.
func (j largeJSON) unmarshalPut(text []byte, put *pb.PutRequest) bool {
	at := valueStart.FindIndex(text[:min(len(text), 4<<10)])
	if at == nil {
		return false
	}
	encoded, after, _ := bytes.Cut(text[at[1]:], []byte(`"`))
	value, err := base64.StdEncoding.AppendDecode(nil, encoded)
	// The lengths differ if the decoder has skipped line breaks, which JSON does not allow.
	if err != nil || base64.StdEncoding.EncodedLen(len(value)) != len(encoded) {
		return false
	}
	marker := []byte(rand.Text())
	rest := slices.Concat(text[:at[1]], base64.StdEncoding.AppendEncode(nil, marker), []byte(`"`), after)
	if j.UnmarshalOptions.Unmarshal(rest, put) != nil || !bytes.Equal(put.Value, marker) {
		return false
	}
	put.Value = value
	return true
}
