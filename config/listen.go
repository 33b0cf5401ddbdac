package config

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
)

// Listener is an open port and the URL that it was opened for.
type Listener struct {
	net.Listener
	URL url.URL
	// Either is set if both an http and an https URL name this address. The first byte of each
	// connection then determines whether it uses TLS, and URL is the https URL.
	Either bool
}

// Secure reports whether the URL uses TLS.
func (l *Listener) Secure() bool { return l.URL.Scheme == "https" || l.URL.Scheme == "unixs" }

// ListenPeers opens the peer port. A listener for an https URL returns only connections that have
// completed the handshake and passed the client certificate, revocation and SAN checks. Call
// SetupTLS first. On error, no listener stays open.
func (c *Config) ListenPeers() ([]Listener, error) {
	opened, err := c.listen("peer", c.ListenPeerURLs)
	if err != nil || !Secure(c.ListenPeerURLs) {
		return opened, err
	}
	config, err := serverTLS(&c.PeerTLS)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("certificates of the peer port: %w", err), closeAll(opened))
	}
	for i := range opened {
		if opened[i].Secure() {
			opened[i].Listener = newPeerListener(opened[i].Listener, config, &c.PeerTLS)
		}
	}
	return opened, nil
}

// ListenClients opens the client port. The listeners do not terminate TLS, because gRPC needs the
// client certificates: serve https URLs with ClientServerTLS. As in etcd, URLs with the same
// address share a listener. On error, no listener stays open.
func (c *Config) ListenClients() ([]Listener, error) {
	return c.listenPlain("client", c.ListenClientURLs)
}

// ListenClientHTTP is like ListenClients, for the HTTP-only ports. If there are any, the client
// port itself serves only gRPC.
func (c *Config) ListenClientHTTP() ([]Listener, error) {
	return c.listenPlain("client's HTTP", c.ListenClientHTTPURLs)
}

// ListenMetrics opens the ports for metrics and health, as ListenClients does.
func (c *Config) ListenMetrics() ([]Listener, error) {
	return c.listenPlain("metrics reader", c.ListenMetricsURLs)
}

// listenPlain opens one listener per distinct address, and leaves TLS to the caller.
func (c *Config) listenPlain(port string, urls types.URLs) ([]Listener, error) {
	var places types.URLs
	var either []bool
	for _, u := range urls {
		same := func(other url.URL) bool { return u.Port() != "0" && place(other) == place(u) }
		i := slices.IndexFunc(places, same)
		if i < 0 {
			places, either = append(places, u), append(either, false)
			continue
		}
		if Secure(types.URLs{u}) != Secure(places[i:i+1]) {
			either[i] = true
		}
		if Secure(types.URLs{u}) {
			places[i] = u
		}
	}
	opened, err := c.listen(port, places)
	if err != nil {
		return nil, err
	}
	for i := range opened {
		opened[i].Either = either[i]
	}
	return opened, nil
}

// place returns the listen address of a URL: host:port, or the path of a Unix socket.
func place(u url.URL) string {
	if u.Scheme == "unix" || u.Scheme == "unixs" {
		return u.Host + u.Path
	}
	return u.Host
}

func (c *Config) listen(port string, urls types.URLs) ([]Listener, error) {
	var opened []Listener
	for _, u := range urls {
		listener, err := c.listenAt(u)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listening for %ss on %s: %w", port, u.String(), err), closeAll(opened))
		}
		opened = append(opened, Listener{Listener: listener, URL: u})
	}
	return opened, nil
}

func (c *Config) listenAt(u url.URL) (net.Listener, error) {
	if c.Listen != nil {
		return c.Listen(place(u))
	}
	options := []transport.ListenerOption{transport.WithSkipTLSInfoCheck(true)}
	if !c.Socket.Empty() {
		options = append(options, transport.WithSocketOpts(&c.Socket))
	}
	return transport.NewListenerWithOpts(place(u), u.Scheme, options...)
}

func closeAll(listeners []Listener) error {
	var errs []error
	for _, listener := range listeners {
		errs = append(errs, listener.Close())
	}
	return errors.Join(errs...)
}
