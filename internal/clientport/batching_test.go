package clientport

import (
	"crypto/tls"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBatchNextReadDelaysOneReadOfADrainedSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var packets []io.Reader
		for _, p := range []string{"a", "b", "c", "long data", "d"} {
			packets = append(packets, strings.NewReader(p))
		}
		socket := &batchingConn{Conn: &scripted{sent: io.MultiReader(packets...)}}
		secure := &peekedConn{Conn: tls.Server(&secureConn{Conn: &peekedConn{Conn: socket}}, nil)}
		read := func(want string, delay time.Duration) {
			t.Helper()
			b, began := make([]byte, 5), time.Now()
			n, err := socket.Read(b)
			require.NoError(t, err)
			require.Equal(t, want, string(b[:n]))
			require.Equal(t, delay, time.Since(began))
		}
		read("a", 0)
		BatchNextRead(secure)
		read("b", batchInterval)
		read("c", 0)
		read("long ", 0)
		BatchNextRead(secure)
		read("data", 0)
		time.Sleep(time.Millisecond)
		read("d", batchInterval-time.Millisecond)
	})
}
