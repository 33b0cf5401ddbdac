package migrate

import (
	"io"
	"net"
	"net/url"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// link is a TCP proxy in front of a server. Tests use it to simulate a network outage.
type link struct {
	// URL is where clients connect to.
	URL    string
	to     string
	listen net.Listener

	mu struct {
		sync.Mutex
		down  bool
		conns map[net.Conn]bool
	}
}

// newLink starts a link to the server at a URL.
func newLink(t *testing.T, to string) *link {
	t.Helper()
	address, err := url.Parse(to)
	require.NoError(t, err)
	listen, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l := &link{URL: address.Scheme + "://" + listen.Addr().String(), to: address.Host, listen: listen}
	l.mu.conns = map[net.Conn]bool{}
	go l.accept()
	t.Cleanup(func() {
		_ = listen.Close()
		l.Cut()
	})
	return l
}

func (l *link) accept() {
	for {
		near, err := l.listen.Accept()
		if err != nil {
			return
		}
		go l.carry(near)
	}
}

func (l *link) carry(near net.Conn) {
	far, err := net.Dial("tcp", l.to)
	if err != nil {
		_ = near.Close()
		return
	}
	l.mu.Lock()
	if l.mu.down {
		l.mu.Unlock()
		_, _ = near.Close(), far.Close()
		return
	}
	l.mu.conns[near], l.mu.conns[far] = true, true
	l.mu.Unlock()
	go func() {
		_, _ = io.Copy(far, near)
		l.drop(near, far)
	}()
	_, _ = io.Copy(near, far)
	l.drop(near, far)
}

func (l *link) drop(conns ...net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Close()
		delete(l.mu.conns, conn)
	}
}

// Cut closes all connections, and rejects new ones until Mend.
func (l *link) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.down = true
	for conn := range l.mu.conns {
		_ = conn.Close()
	}
}

// Mend ends the outage that Cut started, so that new connections succeed again.
func (l *link) Mend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.down = false
}
