package gateway

import (
	"context"
	"encoding/base64"
	"io"
	"net/http"
	"slices"
	"strconv"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/genproto/googleapis/api/httpbody"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/protoutil"
)

const (
	// flushBytes is how much JSON text is collected before it is written to the client.
	flushBytes = 96 << 10
	// chunkBytes is how much of a key or value is encoded at a time. It is a multiple of 3, so that
	// base64 adds no padding between the chunks.
	chunkBytes = 12 << 10
)

// isLargeRange reports whether m is the response of a Range call that writeLargeRange writes.
func isLargeRange(ctx context.Context, m proto.Message) bool {
	method, _ := runtime.RPCMethod(ctx)
	_, ok := m.(*pb.RangeResponse) // and not an error
	return ok && method == pb.KV_Range_FullMethodName && proto.Size(m) >= largeMessage
}

// writeLargeRange is a response hook that sends a large range response while it encodes it. A
// marshaler would have to hold the whole text in memory. The JSON is the same as protojson's with
// the gateway's options.
func (j largeJSON) writeLargeRange(ctx context.Context, to http.ResponseWriter, m proto.Message) (err error) {
	if !isLargeRange(ctx, m) {
		return nil
	}
	r := m.(*pb.RangeResponse)
	buffer := protoutil.BufferPool.Get(flushBytes + 2*chunkBytes)
	defer protoutil.BufferPool.Put(buffer)
	w := jsonWriter{to: to, text: append((*buffer)[:0], '{')}
	if r.Header != nil {
		w.name("header")
		if w.text, err = j.MarshalAppend(w.text, r.Header); err != nil {
			return err
		}
	}
	w.name("kvs")
	w.raw("[")
	for i, kv := range r.Kvs {
		if w.failed {
			return nil // the client is gone, so there is no use in an error response
		}
		if i > 0 {
			w.raw(",")
		}
		w.raw("{")
		w.bytes("key", kv.Key)
		w.number("create_revision", kv.CreateRevision)
		w.number("mod_revision", kv.ModRevision)
		w.number("version", kv.Version)
		w.bytes("value", kv.Value)
		w.number("lease", kv.Lease)
		w.raw("}")
	}
	w.raw("]")
	if r.More {
		w.raw(`,"more":true`)
	}
	w.number("count", r.Count)
	w.raw("}")
	w.flush()
	return nil
}

// omitLargeRange replaces a response that writeLargeRange has sent with an empty body.
func omitLargeRange(ctx context.Context, m proto.Message) (any, error) {
	if isLargeRange(ctx, m) {
		return &httpbody.HttpBody{ContentType: "application/json"}, nil
	}
	return m, nil
}

// jsonWriter writes the fields of JSON objects. Like protojson, it omits fields with zero values.
type jsonWriter struct {
	to io.Writer
	// text has not been written yet. It is never empty between two fields.
	text   []byte
	failed bool
}

func (w *jsonWriter) raw(text string) { w.text = append(w.text, text...) }

// name begins a field of the current object.
func (w *jsonWriter) name(name string) {
	if w.text[len(w.text)-1] != '{' {
		w.raw(",")
	}
	w.text = append(append(append(w.text, '"'), name...), `":`...)
}

func (w *jsonWriter) number(name string, v int64) {
	if v != 0 {
		w.name(name)
		w.text = append(strconv.AppendInt(append(w.text, '"'), v, 10), '"')
	}
}

func (w *jsonWriter) bytes(name string, v []byte) {
	if len(v) == 0 {
		return
	}
	w.name(name)
	w.raw(`"`)
	for chunk := range slices.Chunk(v, chunkBytes) {
		if w.text = base64.StdEncoding.AppendEncode(w.text, chunk); len(w.text) >= flushBytes {
			w.flush()
		}
	}
	w.raw(`"`)
}

// flush writes the collected text.
func (w *jsonWriter) flush() {
	if !w.failed {
		_, err := w.to.Write(w.text)
		w.failed = err != nil
	}
	w.text = w.text[:0]
}
