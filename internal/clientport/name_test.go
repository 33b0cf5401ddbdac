package clientport

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// scripted is a fake client connection with fixed input. It records what the server writes.
type scripted struct {
	net.Conn
	sent io.Reader
	told bytes.Buffer
}

func (c *scripted) Read(b []byte) (int, error)  { return c.sent.Read(b) }
func (c *scripted) Write(b []byte) (int, error) { return c.told.Write(b) }

// call returns the first bytes of a gRPC client, optionally with a ping before the first request.
func call(t testing.TB, ping bool) []byte {
	var block bytes.Buffer
	require.NoError(t, hpack.NewEncoder(&block).WriteField(hpack.HeaderField{Name: ":authority", Value: "a.kvd.example:2379"}))
	out := bytes.NewBufferString(http2.ClientPreface)
	f := http2.NewFramer(out, nil)
	require.NoError(t, f.WriteSettings())
	if ping {
		require.NoError(t, f.WritePing(false, [8]byte{7}))
	}
	require.NoError(t, f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes()[:4]}))
	require.NoError(t, f.WriteContinuation(1, true, block.Bytes()[4:]))
	require.NoError(t, f.WriteData(1, true, []byte("request")))
	return out.Bytes()
}

func idle() error { return nil }

func TestHostDetectionAnswersHTTP2PingAndDoesNotPassItToServer(t *testing.T) {
	client := &scripted{sent: bytes.NewReader(call(t, true))}
	conn, name, err := authorityOf(client, idle)
	require.NoError(t, err)
	require.Equal(t, "a.kvd.example:2379", name)
	all, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Equal(t, call(t, false), all)
	told := http2.NewFramer(nil, &client.told)
	for _, want := range []http2.FrameType{http2.FrameSettings, http2.FramePing} {
		frame, err := told.ReadFrame()
		require.NoError(t, err)
		require.Equal(t, want, frame.Header().Type)
	}
}

func TestHostDetectionRejectsOversizedRequestHeaders(t *testing.T) {
	_, _, err := hostOf(&scripted{sent: strings.NewReader("GET / HTTP/1.1\r\n" + strings.Repeat("A: b\r\n", maxHeaderBytes))})
	require.Error(t, err)
	settings := []byte{0, 0, 0, byte(http2.FrameSettings), 0, 0, 0, 0, 0}
	_, _, err = authorityOf(&scripted{sent: strings.NewReader(http2.ClientPreface + strings.Repeat(string(settings), maxHeaderBytes))}, idle)
	require.ErrorIs(t, err, errHeadTooLong)
}

// FuzzNames checks that any input is either rejected or passed on to the server.
func FuzzNames(f *testing.F) {
	f.Add(call(f, true))
	f.Add([]byte("POST /v3/kv/range HTTP/1.1\r\nHost: a.kvd.example\r\n\r\n{}"))
	f.Fuzz(func(t *testing.T, sent []byte) {
		if conn, _, err := hostOf(&scripted{sent: bytes.NewReader(sent)}); err == nil {
			all, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.Equal(t, sent, all)
		}
		if conn, _, err := authorityOf(&scripted{sent: bytes.NewReader(sent)}, idle); err == nil {
			all, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.True(t, bytes.HasPrefix(all, []byte(http2.ClientPreface)))
			require.LessOrEqual(t, len(all), len(sent))
		}
	})
}
