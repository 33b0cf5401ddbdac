package httpbody

import (
	"bytes"
	"io"
	"net/http"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Buffer reads up to limit bytes of a request's body into memory, and returns their number.
// r.Body still returns the whole body afterward.
func Buffer(r *http.Request, limit int64) (int64, error) {
	start := bytes.NewBuffer(make([]byte, 0, min(max(r.ContentLength, 0), limit)+bytes.MinRead))
	size, err := start.ReadFrom(io.LimitReader(r.Body, limit))
	if err != nil {
		return 0, status.Errorf(codes.InvalidArgument, "kvd: cannot read the request: %v", err)
	}
	r.Body = &bufferedBody{ReadCloser: r.Body, start: start.Bytes()}
	return size, nil
}

// bufferedBody is a request body whose start is already in memory.
type bufferedBody struct {
	io.ReadCloser
	start []byte
}

// Read implements io.Reader.
func (b *bufferedBody) Read(p []byte) (int, error) {
	if len(b.start) == 0 {
		return b.ReadCloser.Read(p)
	}
	n := copy(p, b.start)
	if b.start = b.start[n:]; len(b.start) == 0 {
		b.start = nil // frees the buffer
	}
	return n, nil
}

// Take consumes and returns the part of a body that Buffer has read, or nil if there is none.
func Take(body io.Reader) (start []byte) {
	if b, ok := body.(*bufferedBody); ok {
		start, b.start = b.start, nil
	}
	return start
}
