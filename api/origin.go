package api

import (
	"io"
	"net/http"
	"slices"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/console"
)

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
