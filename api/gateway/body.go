package gateway

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"sync/atomic"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// jsonBody is the body of a gateway request: one JSON value, or several for a stream. Read fails
// when a value exceeds the limit, so no more than the limit is ever in memory.
type jsonBody struct {
	io.ReadCloser
	limit int64
	// single is the body's length if that is known and the body holds only one value, or else 0.
	single int64
	// left is the number of bytes that may still be read. Only the goroutine that reads the body
	// uses it.
	left int64
	// rejection is why the body was cut off: its size, or the tenant's memory budget.
	rejection atomic.Pointer[error]
	// cancel cancels the call, which would otherwise treat a truncated body as complete.
	cancel context.CancelFunc
}

type jsonBodyKey struct{}

// boundBody returns a copy of the request whose body has a size limit. The limited body is also
// stored in the request's context. Call the returned function when the request has ended.
func boundBody(r *http.Request, limit int64) (*http.Request, context.CancelFunc) {
	b := &jsonBody{ReadCloser: r.Body, limit: limit}
	if !streams[r.URL.Path] {
		b.single = max(r.ContentLength, 0)
	}
	b.renew()
	ctx, cancel := context.WithCancel(context.WithValue(r.Context(), jsonBodyKey{}, b))
	b.cancel = cancel
	r = r.WithContext(ctx)
	r.Body = b
	return r, cancel
}

// readAhead reads the whole body of a stream into memory. An HTTP/1 server discards the unread
// messages of a request when it sends the first response.
func readAhead(r *http.Request) error {
	text, err := io.ReadAll(r.Body)
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "kvd: cannot read the request: %v", err)
	}
	// A MultiReader releases the text at its end, although the stream stays open.
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(text)))
	return nil
}

// renew resets the size limit for the next JSON value. It allows one extra byte, to distinguish a
// value of exactly the limit from a larger one.
func (b *jsonBody) renew() { b.left = b.limit + 1 }

// Read implements io.Reader.
func (b *jsonBody) Read(p []byte) (int, error) {
	if b.left == 0 {
		return 0, b.reject(jsonTooLarge(b.limit))
	}
	n, err := b.ReadCloser.Read(p[:min(int64(len(p)), b.left)])
	b.left -= int64(n)
	if status.Code(err) == codes.ResourceExhausted {
		return n, b.reject(err)
	}
	return n, err
}

func (b *jsonBody) reject(err error) error {
	b.rejection.Store(&err)
	b.cancel()
	return err
}

func jsonTooLarge(limit int64) error {
	return status.Errorf(codes.ResourceExhausted, "kvd: request is too large: --max-request-bytes allows %d bytes of JSON", limit)
}

// causeOf returns the reason why the request body was rejected, if it was, and err otherwise. The
// generated handlers report every read error as invalid JSON.
func causeOf(ctx context.Context, err error) error {
	if b, ok := ctx.Value(jsonBodyKey{}).(*jsonBody); ok && b.rejection.Load() != nil {
		return *b.rejection.Load()
	}
	return err
}

// boundedJSON is a marshaler that applies the size limit to each JSON value in a request body
// separately.
type boundedJSON struct{ *runtime.HTTPBodyMarshaler }

// NewDecoder implements runtime.Marshaler.
func (m boundedJSON) NewDecoder(r io.Reader) runtime.Decoder {
	decoder := m.HTTPBodyMarshaler.NewDecoder(r)
	body, ok := r.(*jsonBody)
	if !ok {
		return decoder
	}
	return runtime.DecoderFunc(func(v any) error {
		err := decoder.Decode(v)
		if err == nil {
			body.renew()
		}
		return err
	})
}
