package clientport

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
)

const (
	// sniffTimeout limits how long a new connection may take for the TLS handshake and for sending
	// its first bytes.
	sniffTimeout = 20 * time.Second
	// maxUnknown limits a port's connections whose protocol has not been detected yet.
	maxUnknown = 8192
)

const (
	// preface is the start of every HTTP/2 connection. HTTP/1 has no method called PRI.
	preface = "PRI * HTTP/2.0"
	// tlsHandshake is the first byte of a TLS connection. No HTTP request starts with it.
	tlsHandshake = 0x16
)

// Config configures a Port.
type Config struct {
	net.Listener
	// TLS is nil for a plaintext port. If Plain is set, a TLS port accepts plaintext too.
	TLS   *tls.Config
	Plain bool
	// GRPC and HTTP receive the connections of each protocol. nil disables that protocol.
	GRPC, HTTP *Conns
	// Divert, if set, can send a connection to another destination, such as a tenant. It returns
	// nil to keep the connection on this port's servers. Its argument is the host name that the
	// client asked for:
	//
	//   - With TLS, it is the server name (SNI).
	//   - Without TLS, it is the host of the first request if the field Named is set, and otherwise
	//     empty.
	Divert func(name string) Destination
	Named  bool
	Logger *zap.Logger
}

// Destination receives connections that are diverted from a port's own servers.
type Destination interface {
	// TLS returns the TLS configuration for a diverted connection. Its argument is the port's own
	// configuration, which it must not modify.
	TLS(port *tls.Config) (*tls.Config, error)
	// Take takes ownership of the connection, and must not block. grpc is set if the connection
	// carries only gRPC.
	Take(conn net.Conn, grpc bool)
}

// Port accepts connections and passes each one to the server for its protocol.
type Port struct {
	Config

	unknown chan struct{}
	closing chan struct{}
	wg      sync.WaitGroup
	mu      struct {
		sync.Mutex
		closed bool
		// sniffed holds the connections that have not been passed to a server yet.
		sniffed map[net.Conn]struct{}
	}
}

// New returns a Port. It accepts no connections until Serve is called.
func New(cfg Config) *Port {
	p := &Port{Config: cfg, unknown: make(chan struct{}, maxUnknown), closing: make(chan struct{})}
	p.mu.sniffed = make(map[net.Conn]struct{})
	if cfg.TLS != nil {
		p.TLS = withALPN(cfg.TLS, cfg.Divert)
	}
	return p
}

// withALPN returns a configuration that offers HTTP/2 and HTTP/1.1. During each handshake, it
// records whether the client offers only HTTP/2, and where the connection is diverted to.
func withALPN(config *tls.Config, divert func(name string) Destination) *tls.Config {
	offer := func(c *tls.Config) *tls.Config {
		c = c.Clone()
		c.NextProtos = []string{"h2", "http/1.1"}
		return c
	}
	offering, inner := offer(config), config.GetConfigForClient
	own := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if inner == nil {
			return offering, nil
		}
		c, err := inner(hello)
		if c == nil || err != nil {
			return offering, err
		}
		return offer(c), nil
	}
	asking := offering.Clone()
	asking.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		config, err := own(hello)
		c, ok := hello.Conn.(*secureConn)
		if !ok || err != nil {
			return config, err
		}
		c.onlyH2 = !slices.Contains(hello.SupportedProtos, "http/1.1")
		if divert != nil {
			if c.diverted = divert(hello.ServerName); c.diverted != nil {
				return c.diverted.TLS(config)
			}
		}
		return config, nil
	}
	return asking
}

// secureConn is the raw connection below a TLS connection. The TLS handshake stores what it learns
// about the client in its fields.
type secureConn struct {
	net.Conn
	// onlyH2 is set if the client did not offer HTTP/1.1, which is typical of gRPC clients.
	onlyH2   bool
	diverted Destination
}

// Serve accepts until the port is closed.
func (p *Port) Serve() error {
	defer p.wg.Wait()
	for {
		conn, err := p.Accept()
		if err != nil {
			var temporary interface{ Temporary() bool }
			if errors.As(err, &temporary) && temporary.Temporary() {
				// The process is probably out of file descriptors. Retry after a pause.
				p.Logger.Warn("could not accept a client connection", zap.Error(err))
				select {
				case <-time.After(5 * time.Millisecond):
				case <-p.closing:
				}
				continue
			}
			if errors.Is(err, net.ErrClosed) {
				return nil
			}
			return err
		}
		if !p.begin(conn) {
			_ = conn.Close()
			continue
		}
		go p.sniff(conn)
	}
}

func (p *Port) begin(conn net.Conn) bool {
	select {
	case p.unknown <- struct{}{}:
	default:
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		<-p.unknown
		return false
	}
	p.mu.sniffed[conn] = struct{}{}
	p.wg.Add(1)
	return true
}

func (p *Port) end(conn net.Conn) {
	p.mu.Lock()
	delete(p.mu.sniffed, conn)
	p.mu.Unlock()
	p.wg.Done()
}

// leave stops tracking a connection. It returns false if Close has already closed it.
func (p *Port) leave(conn net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.mu.sniffed, conn)
	return !p.mu.closed
}

// Close stops accepting, and closes the connections that have not been passed to a server.
func (p *Port) Close() error {
	p.mu.Lock()
	if !p.mu.closed {
		close(p.closing)
	}
	p.mu.closed = true
	for conn := range p.mu.sniffed {
		_ = conn.Close()
	}
	p.mu.Unlock()
	return p.Listener.Close()
}

// sniff detects a connection's protocol and passes it to a server, or logs the error and closes it.
func (p *Port) sniff(conn net.Conn) {
	defer p.end(conn)
	known := sync.OnceValue(func() error {
		<-p.unknown
		return conn.SetDeadline(time.Time{})
	})
	defer func() { _ = known() }()
	if err := p.identify(conn, known); err != nil {
		level := zap.WarnLevel
		if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || p.TLS == nil {
			level = zap.DebugLevel
		}
		p.Logger.Log(level, "rejected connection on client endpoint", zap.String("remote-addr", conn.RemoteAddr().String()), zap.Error(err))
		_ = conn.Close()
	}
}

// detectedConn is a connection whose protocol and destination are known.
type detectedConn struct {
	conn net.Conn
	// The field to is the listener of the server for the connection's protocol, or nil if the port
	// does not serve that protocol. The field diverted is the destination that Config.Divert has
	// chosen instead, or nil.
	to       *Conns
	diverted Destination
}

// identify detects a connection's protocol, and passes the connection to the matching server. It
// calls the given callback once the protocol is detected.
func (p *Port) identify(raw net.Conn, known func() error) error {
	if err := raw.SetDeadline(time.Now().Add(sniffTimeout)); err != nil {
		return err
	}
	conn, secure := raw, p.TLS != nil
	if p.GRPC != nil {
		conn = &batchingConn{Conn: raw}
	}
	if secure && p.Plain {
		begun, err := peek(conn, 1)
		if err != nil {
			return err
		}
		conn, secure = begun, begun.rest[0] == tlsHandshake
	}
	var a detectedConn
	var err error
	if secure {
		a, err = p.secure(conn)
	} else {
		a, err = p.plain(conn, known)
	}
	if err != nil {
		return err
	}
	if a.to == nil {
		return errors.New("the port does not serve the connection's protocol")
	}
	if err := known(); err != nil {
		return err
	}
	// From here on, the receiving server is responsible for closing the connection.
	switch {
	case !p.leave(raw):
		return net.ErrClosed
	case a.diverted != nil:
		a.diverted.Take(a.conn, a.to == p.GRPC)
	case !a.to.Hand(a.conn):
		return net.ErrClosed
	}
	return nil
}

// secure performs the TLS handshake, and detects the protocol by ALPN or else by the first bytes.
func (p *Port) secure(conn net.Conn) (a detectedConn, err error) {
	below := &secureConn{Conn: conn}
	secure := tls.Server(below, p.TLS)
	if err := secure.Handshake(); err != nil {
		return a, err
	}
	a = detectedConn{conn: secure, to: p.HTTP, diverted: below.diverted}
	switch secure.ConnectionState().NegotiatedProtocol {
	case "":
		a.conn, a.to, err = p.detectProtocol(secure)
	case "h2":
		if p.GRPC != nil && (below.onlyH2 || p.HTTP == nil) {
			a.to = p.GRPC
		}
	}
	return a, err
}

// plain detects the protocol and destination of a plaintext connection.
func (p *Port) plain(conn net.Conn, known func() error) (a detectedConn, err error) {
	if a.conn, a.to, err = p.detectProtocol(conn); err != nil || a.to == nil || p.Divert == nil {
		return a, err
	}
	name := ""
	switch {
	case !p.Named:
	case a.to == p.GRPC:
		a.conn, name, err = authorityOf(a.conn, known)
	default:
		a.conn, name, err = hostOf(a.conn)
	}
	if err == nil {
		a.diverted = p.Divert(name)
	}
	return a, err
}

// detectProtocol chooses between gRPC and HTTP by a connection's first bytes, if the port serves
// both.
func (p *Port) detectProtocol(conn net.Conn) (net.Conn, *Conns, error) {
	switch {
	case p.GRPC == nil:
		return conn, p.HTTP, nil
	case p.HTTP == nil:
		return conn, p.GRPC, nil
	}
	begun, err := peek(conn, 3)
	if err != nil {
		return nil, nil, err
	}
	if bytes.HasPrefix([]byte(preface), begun.rest[:min(len(begun.rest), len(preface))]) {
		return begun, p.GRPC, nil
	}
	return begun, p.HTTP, nil
}
