package proxy

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// maxClients limits the tracked clients. The one that was idle longest is dropped first.
const maxClients = 4096

// clients tracks the clients that use the proxy.
type clients struct {
	mu   sync.Mutex
	seen map[clientKey]*client
}

// clientKey identifies a client by its host, certificate name and user agent.
type clientKey struct{ host, name, agent string }

type client struct {
	clientKey
	first    time.Time
	last     atomic.Int64
	requests atomic.Int64
	watches  atomic.Int64
	running  atomic.Int64
}

// of returns the client that made a call.
func (c *clients) of(ctx context.Context, header metadata.MD) *client {
	key := clientKey{host: reqctx.RemoteAddress(ctx), name: reqctx.Certificate(ctx)}
	if host, _, err := net.SplitHostPort(key.host); err == nil {
		key.host = host
	}
	// The JSON gateway passes on its client's user agent under another name.
	key.agent = cmp.Or(strings.Join(header.Get("grpcgateway-user-agent"), " "), strings.Join(header.Get("user-agent"), " "))
	if len(key.agent) > 200 {
		key.agent = key.agent[:200]
	}
	return c.get(key)
}

func (c *clients) get(key clientKey) *client {
	c.mu.Lock()
	defer c.mu.Unlock()
	found := c.seen[key]
	if found == nil {
		if len(c.seen) >= maxClients {
			c.forgetLocked()
		}
		found = &client{clientKey: key, first: time.Now()}
		c.seen[key] = found
	}
	return found
}

// forgetLocked drops the client that was idle longest.
func (c *clients) forgetLocked() {
	var oldest *client
	for _, one := range c.seen {
		if oldest == nil || one.last.Load() < oldest.last.Load() {
			oldest = one
		}
	}
	delete(c.seen, oldest.clientKey)
}

// begin records the start of a call. The caller must call done at its end.
func (c *client) begin(method string) (done func()) {
	c.last.Store(time.Now().UnixNano())
	c.requests.Add(1)
	kind := &c.running
	if method == watchMethod {
		kind = &c.watches
	}
	kind.Add(1)
	return func() {
		kind.Add(-1)
		c.last.Store(time.Now().UnixNano())
	}
}

// Client is a client that uses the proxy.
type Client struct {
	Host string `json:"host"`
	// Name is the common name of the client's certificate, if the client presented one.
	Name  string `json:"name,omitempty"`
	Agent string `json:"agent,omitempty"`
	// First and Last are the times of the client's first and last request.
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
	Requests int64     `json:"requests"`
	// Running counts the client's calls in progress, and Watches counts its open watch streams.
	Running int64 `json:"running"`
	Watches int64 `json:"watches"`
}

// list returns all clients, most recent first.
func (c *clients) list() []Client {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]Client, 0, len(c.seen))
	for _, one := range c.seen {
		last := time.Unix(0, one.last.Load())
		running, watches := one.running.Load(), one.watches.Load()
		if running+watches > 0 {
			last = time.Now()
		}
		all = append(all, Client{
			Host: one.host, Name: one.name, Agent: one.agent, First: one.first.UTC(), Last: last.UTC(),
			Requests: one.requests.Load(), Running: running, Watches: watches,
		})
	}
	slices.SortFunc(all, func(a, b Client) int {
		return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.Host, b.Host), cmp.Compare(a.Agent, b.Agent))
	})
	return all
}
