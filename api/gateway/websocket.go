package gateway

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"

	"github.com/gorilla/websocket"
	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
)

const (
	// bearer is the WebSocket subprotocol with which a client sends its auth token, in the form
	// "Sec-WebSocket-Protocol: Bearer, TOKEN".
	bearer = "Bearer"
	// tokenCookie is the name of the cookie in which a WebSocket client can send its auth token.
	tokenCookie = "token"
)

var upgrader = websocket.Upgrader{
	ReadBufferSize: 4 << 10, WriteBufferSize: 4 << 10,
	// Package api handles CORS. As in etcd, any page may open a WebSocket.
	CheckOrigin: func(*http.Request) bool { return true },
}

// serveWebsocket serves a gateway call over a WebSocket. Each message, in either direction, is one
// JSON value. The call is forwarded as a POST, the only method that the gateway's routes accept.
func (g *Gateway) serveWebsocket(w http.ResponseWriter, r *http.Request) {
	response := http.Header{}
	if strings.HasPrefix(r.Header.Get("Sec-WebSocket-Protocol"), bearer) {
		response.Set("Sec-WebSocket-Protocol", bearer)
	}
	conn, err := upgrader.Upgrade(w, r, response)
	if err != nil {
		return // Upgrade has sent the error
	}
	conn.SetReadLimit(g.maxJSON)
	ctx, cancel := context.WithCancel(r.Context())
	body, messages := io.Pipe()
	read := make(chan struct{})
	go func() {
		defer close(read)
		readMessages(conn, messages, !streams[r.URL.Path])
		// The client has disconnected, so cancel the gRPC call.
		cancel()
	}()
	defer func() {
		cancel()
		_ = conn.Close()
		_ = body.Close()
		<-read
	}()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, r.URL.String(), body)
	if err != nil {
		return
	}
	request.Header, request.RemoteAddr, request.TLS = callHeader(r), r.RemoteAddr, r.TLS
	out := &messageWriter{conn: conn, header: make(http.Header)}
	g.serveJSON(out, request)
	out.end()
}

// readMessages copies each WebSocket message to the pipe as one line, until the client disconnects.
// If single is set, as for a unary call, it copies only the first message.
func readMessages(conn *websocket.Conn, to *io.PipeWriter, single bool) {
	for {
		_, message, err := conn.ReadMessage()
		if err != nil {
			break
		}
		// The write fails only if the call has stopped reading the pipe, so the error can be
		// ignored.
		if _, err := to.Write(append(message, '\n')); err == nil && single {
			_ = to.Close()
		}
	}
	_ = to.Close()
}

// callHeader returns the HTTP headers for the call that a WebSocket carries. A script in a browser
// cannot set the Authorization header, so callHeader also builds it from a token in the WebSocket
// subprotocol or in a cookie.
func callHeader(r *http.Request) http.Header {
	h := make(http.Header)
	for name, values := range r.Header {
		if name == "Origin" || name == "Referer" || name == "Authorization" || name == "User-Agent" || strings.HasPrefix(name, runtime.MetadataHeaderPrefix) {
			h[name] = values
		}
	}
	if _, token, ok := strings.Cut(r.Header.Get("Sec-WebSocket-Protocol"), bearer+","); ok {
		h.Set("Authorization", bearer+" "+strings.TrimSpace(token))
	}
	if cookie, err := r.Cookie(tokenCookie); err == nil {
		h.Set("Authorization", bearer+" "+cookie.Value)
	}
	return h
}

// messageWriter is an http.ResponseWriter that sends each line of the response as one WebSocket
// message.
type messageWriter struct {
	conn   *websocket.Conn
	header http.Header
	// line is the beginning of a line whose end has not been written yet.
	line []byte
}

// Header implements http.ResponseWriter. The headers are discarded, because WebSocket messages have
// none.
func (w *messageWriter) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *messageWriter) WriteHeader(int) {}

// Flush implements http.Flusher. It does nothing, because Write sends each complete line
// immediately.
func (w *messageWriter) Flush() {}

// Write implements http.ResponseWriter.
func (w *messageWriter) Write(b []byte) (int, error) {
	for rest := b; ; {
		line, after, ended := bytes.Cut(rest, []byte{'\n'})
		w.line = append(w.line, line...)
		if !ended {
			return len(b), nil
		}
		if err := w.send(); err != nil {
			return 0, err
		}
		rest = after
	}
}

func (w *messageWriter) send() error {
	if len(w.line) == 0 {
		return nil
	}
	err := w.conn.WriteMessage(websocket.TextMessage, w.line)
	w.line = w.line[:0]
	return err
}

// end sends any buffered text and closes the WebSocket. It ignores errors, because the client may
// have disconnected.
func (w *messageWriter) end() {
	if w.send() == nil {
		_ = w.conn.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseNormalClosure, ""))
	}
}
