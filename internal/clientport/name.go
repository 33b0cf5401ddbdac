package clientport

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const (
	// maxHeaderBytes limits the bytes read up to the end of the first request's headers.
	maxHeaderBytes = 256 << 10
	// HTTP/2's initial maximum frame size and header table size.
	firstFrameBytes = 16 << 10
	firstTableBytes = 4 << 10
)

var errHeadTooLong = errors.New("the headers of the first request are too long")

// recorder records the bytes read from a connection, so that they can be replayed to the server.
type recorder struct {
	net.Conn
	read []byte
}

func (r *recorder) Read(b []byte) (int, error) {
	if len(r.read) >= maxHeaderBytes {
		return 0, errHeadTooLong
	}
	n, err := r.Conn.Read(b)
	r.read = append(r.read, b[:n]...)
	return n, err
}

// rewound returns a connection that replays the recorded bytes first.
func (r *recorder) rewound() net.Conn { return &peekedConn{Conn: r.Conn, rest: r.read} }

// hostOf reads the first HTTP/1 request on a connection, and returns its host. It also returns a
// connection that replays the bytes that were read.
func hostOf(conn net.Conn) (_ net.Conn, host string, err error) {
	r := &recorder{Conn: conn}
	req, err := http.ReadRequest(bufio.NewReader(r))
	if err != nil {
		return nil, "", err
	}
	return r.rewound(), req.Host, nil
}

// authorityOf reads up to the first HTTP/2 request on a connection, and returns its :authority. It
// also returns a connection that replays the bytes that were read.
//
// gRPC clients wait for the server's SETTINGS frame before they send a request, so authorityOf
// sends an empty one. The real server's settings follow later as an update. The callback idle is
// called after the empty frame is sent, because the client may then stay idle for a long time
// before its first request.
func authorityOf(conn net.Conn, idle func() error) (_ net.Conn, authority string, err error) {
	r := &recorder{Conn: conn}
	if _, err := io.CopyN(io.Discard, r, int64(len(http2.ClientPreface))); err != nil {
		return nil, "", err
	}
	if !bytes.Equal(r.read, []byte(http2.ClientPreface)) {
		return nil, "", errors.New("the connection starts with an invalid HTTP/2 preface")
	}
	frames := http2.NewFramer(conn, r)
	frames.SetMaxReadFrameSize(firstFrameBytes)
	frames.ReadMetaHeaders, frames.MaxHeaderListSize = hpack.NewDecoder(firstTableBytes, nil), maxHeaderBytes
	if err := errors.Join(frames.WriteSettings(), idle()); err != nil {
		return nil, "", err
	}
	for {
		before := len(r.read)
		frame, err := frames.ReadFrame()
		if err != nil {
			return nil, "", err
		}
		switch f := frame.(type) {
		case *http2.MetaHeadersFrame:
			if authority = f.PseudoValue("authority"); authority == "" {
				authority = hostHeader(f)
			}
			return r.rewound(), authority, nil
		case *http2.PingFrame:
			// Acknowledge the ping here. Remove it from the recorded bytes, so that the real server
			// does not acknowledge it again.
			r.read = r.read[:before]
			if !f.IsAck() {
				if err := frames.WritePing(true, f.Data); err != nil {
					return nil, "", err
				}
			}
		}
	}
}

func hostHeader(f *http2.MetaHeadersFrame) string {
	for _, field := range f.RegularFields() {
		if field.Name == "host" {
			return field.Value
		}
	}
	return ""
}
