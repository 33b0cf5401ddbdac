package api

import (
	"net/http"
	"strings"
	"sync"

	"google.golang.org/grpc"
)

// webCalls serves the gRPC calls that arrive at the HTTP server. They come over TLS from clients
// and reverse proxies that offer both HTTP/1.1 and HTTP/2, so one connection can carry both gRPC
// and plain HTTP.
type webCalls struct {
	grpc *grpc.Server
	// cors are the origins whose pages may call kvd's own services.
	cors nameSet
	// running is read-locked for the duration of each call. finish takes the write lock and never
	// releases it.
	running sync.RWMutex
}

// or returns a handler that serves gRPC calls itself, and passes all other HTTP requests to the
// given handler.
func (c *webCalls) or(pages http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isGRPC(r) {
			pages.ServeHTTP(w, r)
			return
		}
		if crossOrigin(r, c.cors) {
			rejectCrossOrigin(w)
			return
		}
		if !c.running.TryRLock() {
			http.Error(w, "the member is stopping", http.StatusServiceUnavailable)
			return
		}
		defer c.running.RUnlock()
		c.grpc.ServeHTTP(w, r)
	})
}

func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
}

// finish rejects new calls and waits for the calls in progress. grpc.Server.GracefulStop would
// abort those calls instead of waiting for them.
func (c *webCalls) finish() { c.running.Lock() }
