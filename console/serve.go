package console

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"sync"
)

//go:embed dist
var dist embed.FS

// CodeHeader is the HTTP header in which the console sends the access code that `kvctl console`
// requires. The console asks the user for the code if the server rejects a request without one.
// Pages from other origins may not send this header.
const CodeHeader = "Kvd-Console-Code"

// PageHeader is an HTTP header that the console sends with every API request. It shows that the
// request is same-origin, because browsers do not let a page from another origin send it unless the
// server permits that.
const PageHeader = "Kvd-Console"

// policy is the Content-Security-Policy. It lets the console load resources from, and send requests
// to, its own origin only.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// minGzip is the size in bytes from which a file is sent compressed.
const minGzip = 1 << 10

// asset is one static file of the console, ready to be sent.
type asset struct {
	kind, tag string
	plain     []byte
	// packed is the gzip-compressed content. It is nil for files smaller than minGzip.
	packed []byte
}

// assets returns the console's static files by name. They are loaded and compressed on the first
// request.
var assets = sync.OnceValue(func() map[string]*asset {
	all := make(map[string]*asset)
	// Reading embedded files cannot fail.
	entries, _ := fs.ReadDir(dist, "dist")
	for _, entry := range entries {
		content, _ := fs.ReadFile(dist, "dist/"+entry.Name())
		all[entry.Name()] = newAsset(entry.Name(), content)
	}
	return all
})

var kinds = map[string]string{
	".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8",
	".svg": "image/svg+xml", ".json": "application/json", ".txt": "text/plain; charset=utf-8",
}

func newAsset(name string, content []byte) *asset {
	sum := sha256.Sum256(content)
	a := &asset{kind: kinds[path.Ext(name)], tag: hex.EncodeToString(sum[:8]), plain: content}
	if len(content) >= minGzip {
		var packed bytes.Buffer
		w, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // the level exists
		_, _ = w.Write(content)                                    // bytes.Buffer takes everything
		_ = w.Close()
		a.packed = packed.Bytes()
	}
	return a
}

// Handler serves the console's static files under /console/. The console calls the JSON gateway at
// the sibling path /v3/, so it works behind any path prefix that a reverse proxy adds to both.
func Handler() http.Handler { return http.HandlerFunc(serve) }

func serve(w http.ResponseWriter, r *http.Request) {
	head := w.Header()
	head.Set("Content-Security-Policy", policy)
	head.Set("X-Content-Type-Options", "nosniff")
	head.Set("Referrer-Policy", "no-referrer")
	head.Set("Cross-Origin-Opener-Policy", "same-origin")
	head.Set("Cross-Origin-Resource-Policy", "same-origin")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		head.Set("Allow", "GET, HEAD")
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
		return
	}
	name, below := strings.CutPrefix(r.URL.Path, "/console/")
	if !below {
		// Redirect to a relative URL, because a reverse proxy may have stripped a path prefix.
		head.Set("Location", "console/")
		w.WriteHeader(http.StatusFound)
		return
	}
	name = cmp.Or(name, "index.html")
	a := assets()[name]
	if a == nil {
		http.NotFound(w, r)
		return
	}
	a.serve(w, r)
}

func (a *asset) serve(w http.ResponseWriter, r *http.Request) {
	head, content, tag := w.Header(), a.plain, a.tag
	head.Set("Vary", "Accept-Encoding")
	if a.packed != nil && acceptsGzip(r) {
		head.Set("Content-Encoding", "gzip")
		content, tag = a.packed, tag+"-gzip"
	}
	head.Set("ETag", `"`+tag+`"`)
	// Make browsers revalidate cached files, because another kvd release serves different content
	// under the same names.
	head.Set("Cache-Control", "no-cache")
	if strings.Contains(r.Header.Get("If-None-Match"), `"`+tag+`"`) {
		head.Del("Content-Encoding")
		w.WriteHeader(http.StatusNotModified)
		return
	}
	head.Set("Content-Type", a.kind)
	_, _ = w.Write(content) // the browser may be gone
}

func acceptsGzip(r *http.Request) bool {
	for _, one := range strings.Split(r.Header.Get("Accept-Encoding"), ",") {
		name, weight, _ := strings.Cut(strings.TrimSpace(one), ";")
		if name == "gzip" && strings.ReplaceAll(weight, " ", "") != "q=0" {
			return true
		}
	}
	return false
}
