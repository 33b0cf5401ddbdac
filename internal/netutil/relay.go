package netutil

import "net"

// chunkBytes is the maximum payload of one message.
const chunkBytes = 32 << 10

// RelayStream copies data in both directions between a connection and a message stream until either
// ends, and then closes the connection. send must not retain its argument, and is not called after
// RelayStream returns. The caller must then end the stream, because receive may still be blocked.
func RelayStream[M interface{ GetData() []byte }](conn net.Conn, send func([]byte) error, receive func() (M, error)) {
	defer conn.Close()
	go func() {
		defer conn.Close()
		for {
			m, err := receive()
			if err == nil && len(m.GetData()) > 0 {
				_, err = conn.Write(m.GetData())
			}
			if err != nil {
				return
			}
		}
	}()
	for chunk := make([]byte, chunkBytes); ; {
		n, err := conn.Read(chunk)
		if (n > 0 && send(chunk[:n]) != nil) || err != nil {
			return
		}
	}
}
