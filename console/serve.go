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

// CodeHeader carries the code that the pages ask for where a server refuses without one. No page of
// another origin may send it.
const CodeHeader = "Kvd-Console-Code"

// PageHeader comes with every call of the pages. Browsers let no page of another origin send it,
// unless the server permits that.
const PageHeader = "Kvd-Console"

// policy lets the pages load and call what comes from the same origin, and nothing else.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// minGzip is the size in bytes from which a file is sent compressed.
const minGzip = 1 << 10

// asset is a file of the pages, as it is sent.
type asset struct {
	kind, tag string
	plain     []byte
	// packed is the same with gzip; nil where that gains nothing.
	packed []byte
}

// assets are compressed when somebody first opens the console.
var assets = sync.OnceValue(func() map[string]*asset {
	all := make(map[string]*asset)
	// What is embedded can be read.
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

// Handler serves the pages below /console/. They call the JSON gateway at /v3/ beside it, whatever
// prefix a reverse proxy puts before both.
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
		// It is relative, because a proxy may have taken a prefix away.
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
	// A member of another release has other files under the same names.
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
