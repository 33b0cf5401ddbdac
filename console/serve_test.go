package console

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// get sends a request to the console's handler. headers holds alternating names and values.
func get(t *testing.T, method, path string, headers ...string) *http.Response {
	t.Helper()
	r := httptest.NewRequest(method, path, nil)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	Handler().ServeHTTP(w, r)
	return w.Result()
}

func text(t *testing.T, r io.Reader) string {
	t.Helper()
	content, err := io.ReadAll(r)
	require.NoError(t, err)
	return string(content)
}

func TestIndexPageLoadsOnlyRelativeAssetsAndNoInlineCode(t *testing.T) {
	index := get(t, http.MethodGet, "/console/")
	require.Equal(t, 200, index.StatusCode)
	require.Equal(t, "text/html; charset=utf-8", index.Header.Get("Content-Type"))
	page := text(t, index.Body)
	links := regexp.MustCompile(`(?:src|href)="([^"]+)"`).FindAllStringSubmatch(page, -1)
	require.Len(t, links, 3)
	for _, link := range links {
		require.NotContains(t, link[1], "/", "a path prefix has to do")
		one := get(t, http.MethodGet, "/console/"+link[1])
		require.Equal(t, 200, one.StatusCode, link[1])
		require.NotEmpty(t, one.Header.Get("Content-Type"))
		require.NotEmpty(t, text(t, one.Body))
	}
	require.NotRegexp(t, `<script>|style=|onload`, page, "the policy forbids what is inline")
}

func TestConsoleResponsesHaveSecurityHeaders(t *testing.T) {
	for path, code := range map[string]int{"/console": 302, "/console/": 200, "/console/none": 404, "/console/../serve.go": 404, "/console/dist/app.js": 404} {
		resp := get(t, http.MethodGet, path)
		require.Equal(t, code, resp.StatusCode, path)
		require.Contains(t, resp.Header.Get("Content-Security-Policy"), "default-src 'none'; script-src 'self'; ")
		require.Equal(t, "nosniff", resp.Header.Get("X-Content-Type-Options"))
	}
	require.Equal(t, "console/", get(t, http.MethodGet, "/console").Header.Get("Location"), "relative, for who took a prefix away")
	require.Equal(t, 405, get(t, http.MethodPost, "/console/").StatusCode)
}

func TestConsoleAssetsSupportGzipAndETagCaching(t *testing.T) {
	plain := get(t, http.MethodGet, "/console/app.js")
	packed := get(t, http.MethodGet, "/console/app.js", "Accept-Encoding", "br, gzip;q=0.5")
	require.Empty(t, plain.Header.Get("Content-Encoding"))
	require.Equal(t, "gzip", packed.Header.Get("Content-Encoding"))
	r, err := gzip.NewReader(packed.Body)
	require.NoError(t, err)
	require.Equal(t, text(t, plain.Body), text(t, r))
	require.Empty(t, get(t, http.MethodGet, "/console/app.js", "Accept-Encoding", "gzip; q=0").Header.Get("Content-Encoding"))

	tag := packed.Header.Get("ETag")
	require.NotEqual(t, plain.Header.Get("ETag"), tag)
	again := get(t, http.MethodGet, "/console/app.js", "Accept-Encoding", "gzip", "If-None-Match", tag)
	require.Equal(t, http.StatusNotModified, again.StatusCode)
	require.Empty(t, text(t, again.Body))
	require.Equal(t, 200, get(t, http.MethodGet, "/console/app.js", "If-None-Match", strings.ReplaceAll(tag, "gzip", "")).StatusCode)
}
