package api

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"

	"go.etcd.io/etcd/pkg/v3/httputil"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/console"
	"github.com/kvd-io/kvd/internal/clientport"
)

// httpGuard protects the HTTP endpoints of the client port, as etcd does. It rewrites the paths of
// old clients, rejects unknown host names, and handles CORS.
type httpGuard struct {
	next    http.Handler
	log     *zap.Logger
	cors    nameSet
	hosts   nameSet
	tenancy Tenancy
	// ignoresCertificate reports whether the JSON gateway would ignore the user name (common name)
	// in a client certificate. If so, ServeHTTP rejects gateway calls whose certificate has a
	// common name.
	ignoresCertificate func() bool
}

// nameSet is a set of names. A set that is empty or contains "*" matches every name.
type nameSet []string

func (s nameSet) everything() bool { return len(s) == 0 || slices.Contains(s, "*") }

func (s nameSet) has(name string) bool { return s.everything() || slices.Contains(s, name) }

// ServeHTTP implements http.Handler.
func (a *httpGuard) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.Path, "/v3beta/") {
		r.URL.Path = strings.Replace(r.URL.Path, "/v3beta/", "/v3/", 1)
	}
	if r.TLS == nil {
		// Reject unknown host names to prevent DNS rebinding, in which a malicious web page makes
		// its own host name resolve to this member (CVE-2018-5702). TLS requests need no check,
		// because the attacker would also need the member's certificate.
		if host := httputil.GetHostname(r); !a.hosts.has(host) && a.tenancy.whose(host) != OwnName {
			a.log.Warn("rejecting HTTP request to prevent DNS rebinding attacks", zap.String("host", host))
			http.Error(w, unknownHostMessage(host), http.StatusMisdirectedRequest)
			return
		}
	} else if strings.HasPrefix(r.URL.Path, "/v3/") && hasCommonName(r) && a.ignoresCertificate() {
		http.Error(w, "CommonName of client sending a request against gateway will be ignored and not used as expected", http.StatusBadRequest)
		return
	}
	if crossOrigin(r, a.cors) {
		rejectCrossOrigin(w)
		return
	}
	if origin := a.allowedOrigin(r); origin != "" {
		h := w.Header()
		h.Add("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
		h.Add("Access-Control-Allow-Origin", origin)
		h.Add("Access-Control-Allow-Headers", "accept, content-type, authorization")
	}
	if r.Method == http.MethodOptions {
		w.WriteHeader(http.StatusOK)
		return
	}
	a.next.ServeHTTP(w, r)
}

// allowedOrigin returns the origin that may read the response: "*" for any, or "" for none.
func (a *httpGuard) allowedOrigin(r *http.Request) string {
	origin := r.Header.Get("Origin")
	switch {
	case ownPath(r.URL.Path):
		if !a.cors.names(origin) {
			return ""
		}
	case a.cors.everything():
		return "*"
	case !a.cors.has(origin):
		return ""
	}
	return origin
}

// tlsStateKey is the context key of a connection's *tls.ConnectionState.
type tlsStateKey struct{}

// withTLSState stores the TLS state of a connection in its context. It is the ConnContext of the
// HTTP servers. net/http cannot detect TLS itself, because the client port wraps each connection
// after it has read the first bytes.
func withTLSState(ctx context.Context, conn net.Conn) context.Context {
	if state := clientport.State(conn); state != nil {
		return context.WithValue(ctx, tlsStateKey{}, state)
	}
	return ctx
}

// hasCommonName reports whether the client presented a certificate with a common name.
func hasCommonName(r *http.Request) bool {
	for _, chain := range r.TLS.VerifiedChains {
		if len(chain) > 0 && chain[0].Subject.CommonName != "" {
			return true
		}
	}
	return false
}

func unknownHostMessage(host string) string {
	return fmt.Sprintf(`
kvd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. kvd --host-whitelist %q

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).
`, host)
}

// ownPath reports whether an HTTP path is one of kvd's additions rather than part of etcd's API.
// With the default --cors, any web page may call etcd's paths, as in etcd, but not kvd's own.
func ownPath(path string) bool {
	etcd := path == "/" || etcdRouteCosts[firstSegment(path)] != 0 || etcdPolicies[path] != nil
	return !etcd || gateway.Own(path)
}

// names reports whether the set lists the given name explicitly. Unlike nameSet.has, it does not
// treat "*" as a wildcard.
func (s nameSet) names(name string) bool { return name != "*" && slices.Contains(s, name) }

// crossOrigin reports whether a request for a kvd-specific path comes from a web page of another
// origin that --cors does not list. It relies on the Origin and Sec-Fetch-Site headers.
// Command-line tools do not send them, and browsers do not let scripts change them.
func crossOrigin(r *http.Request, cors nameSet) bool {
	if !ownPath(r.URL.Path) || cors.names(r.Header.Get("Origin")) {
		return false
	}
	if (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.Header.Get("Upgrade") == "" {
		// Allow GET and HEAD, so that other sites can link to the console. Such a request changes
		// nothing, unless it opens a WebSocket.
		return false
	}
	if r.Header.Get("Sec-Fetch-Site") == "" && r.Header.Get(console.PageHeader) != "" {
		// Accept the web console's custom header as proof of the same origin. A page of another
		// origin cannot set that header without CORS permission. http.CrossOriginProtection is
		// unreliable in this case. Without TLS, browsers omit Sec-Fetch-Site, so it compares Origin
		// with the Host header, which a reverse proxy may have replaced.
		return false
	}
	asked := *r
	asked.Method = http.MethodPost
	return new(http.CrossOriginProtection).Check(&asked) != nil
}

func rejectCrossOrigin(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusForbidden)
	// Ignore the error: the client may have disconnected.
	_, _ = io.WriteString(w, `{"code":7,"message":"kvd: cross-origin request rejected: add the page's origin to --cors to allow it"}`)
}
