package api

import (
	"io"
	"net/http"
	"slices"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/console"
)

// ours reports whether a path is not part of etcd's API. The default of --cors, which is etcd's,
// lets any web page call etcd's paths, but none of kvd's own.
func ours(path string) bool {
	etcd := path == "/" || etcdRouteCosts[firstSegment(path)] != 0 || etcdPolicies[path] != nil
	return !etcd || gateway.Own(path)
}

// names tells whether a set has a name itself, and not as one of all.
func (s nameSet) names(name string) bool { return name != "*" && slices.Contains(s, name) }

// foreign tells whether a request for one of kvd's own paths comes from a page of another origin,
// which --cors does not name. Tools send none of the headers that tell; browsers let no script
// change them.
func foreign(r *http.Request, cors nameSet) bool {
	if !ours(r.URL.Path) || cors.names(r.Header.Get("Origin")) {
		return false
	}
	if (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.Header.Get("Upgrade") == "" {
		// A link from elsewhere may lead to the console. No GET changes anything, but one that
		// opens a websocket is a call.
		return false
	}
	if r.Header.Get("Sec-Fetch-Site") == "" && r.Header.Get(console.PageHeader) != "" {
		// Browsers tell less without TLS, and a reverse proxy may have replaced the host that the
		// origin is compared with. Other pages would need a permission for this header.
		return false
	}
	asked := *r
	asked.Method = http.MethodPost
	return new(http.CrossOriginProtection).Check(&asked) != nil
}

func refuseForeign(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusForbidden)
	// The client may be gone.
	_, _ = io.WriteString(w, `{"code":7,"message":"kvd: cross-origin request rejected: add the page's origin to --cors to allow it"}`)
}
