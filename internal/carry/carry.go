package carry

import "net"

// chunkBytes bounds one message.
const chunkBytes = 32 << 10

// Bytes sends what is read of a connection, and writes to it what is received, until one of the two
// ends. It closes the connection. send is not called afterwards, and must not keep its bytes; the
// caller ends the stream, which receive may still wait for.
func Bytes[M interface{ GetData() []byte }](conn net.Conn, send func([]byte) error, receive func() (M, error)) {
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
