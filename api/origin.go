package api

import (
	"io"
	"net/http"
	"slices"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/console"
)

// ownPath reports whether a path is not part of etcd's API. The default of --cors, which is etcd's,
// lets any web page call etcd's paths, but none of kvd's own.
func ownPath(path string) bool {
	etcd := path == "/" || etcdRouteCosts[firstSegment(path)] != 0 || etcdPolicies[path] != nil
	return !etcd || gateway.Own(path)
}

// names reports whether the set lists a name explicitly.
func (s nameSet) names(name string) bool { return name != "*" && slices.Contains(s, name) }

// crossOrigin reports whether a request for one of kvd's own paths comes from a web page of an
// origin that --cors does not list. Tools send none of the headers that reveal this, and browsers
// do not let scripts change them.
func crossOrigin(r *http.Request, cors nameSet) bool {
	if !ownPath(r.URL.Path) || cors.names(r.Header.Get("Origin")) {
		return false
	}
	if (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.Header.Get("Upgrade") == "" {
		// Other sites may link to the console. A GET changes nothing, unless it opens a WebSocket.
		return false
	}
	if r.Header.Get("Sec-Fetch-Site") == "" && r.Header.Get(console.PageHeader) != "" {
		// Without TLS, browsers omit Sec-Fetch-Site, and a reverse proxy may have replaced the host
		// that the origin is compared with. Other origins cannot set this header without
		// permission.
		return false
	}
	asked := *r
	asked.Method = http.MethodPost
	return new(http.CrossOriginProtection).Check(&asked) != nil
}

func rejectCrossOrigin(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusForbidden)
	// The client may have disconnected.
	_, _ = io.WriteString(w, `{"code":7,"message":"kvd: cross-origin request rejected: add the page's origin to --cors to allow it"}`)
}
