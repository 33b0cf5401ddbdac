package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/cli/reach"
)

// maxBundleFile limits the size of one response, in bytes.
const maxBundleFile = 128 << 20

var errNoSuchEndpoint = errors.New("the member does not serve this HTTP endpoint")

// collectHTTP gathers what a member serves over HTTP. These endpoints need no user, so they work
// even if the login has failed.
func (b *bundle) collectHTTP(ctx context.Context, s *bundleSource) {
	client, base := httpClientFor(reach.ParseEndpoint(s.endpoint, b.query.Config.TLS))
	defer client.CloseIdleConnections()
	get := func(path string, extra time.Duration) ([]byte, error) {
		ctx, cancel := context.WithTimeout(ctx, b.query.Timeout+extra)
		defer cancel()
		return httpGet(ctx, client, base+path)
	}
	save := func(name, path string, extra time.Duration) {
		content, err := get(path, extra)
		b.add(s.dir+name, content, err)
	}
	save("version.json", "/version", 0)
	save("metrics.txt", "/metrics", 0)
	vars, err := get("/debug/vars", 0)
	var process struct{ Cmdline []string }
	if err == nil {
		err = json.Unmarshal(vars, &process)
	}
	b.add(s.dir+"flags.txt", []byte(strings.Join(b.redactCommandLine(process.Cmdline), "\n")+"\n"), err)

	// Profiles contain stack traces and counts, but none of the data in memory.
	goroutines, err := get("/debug/pprof/goroutine?debug=1", 0)
	if errors.Is(err, errNoSuchEndpoint) {
		b.add(s.dir+"profiles", nil, errors.New("the member runs without --enable-pprof"))
		return
	}
	b.add(s.dir+"goroutines.txt", goroutines, err)
	save("heap.pprof", "/debug/pprof/heap", 0)
	if b.profileSeconds > 0 {
		save("cpu.pprof", fmt.Sprint("/debug/pprof/profile?seconds=", b.profileSeconds), time.Duration(b.profileSeconds)*time.Second)
	}
}

// httpClientFor returns a client for a gRPC endpoint's port, and the port's URL.
func httpClientFor(t *reach.Endpoint) (client *http.Client, base string) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment}
	scheme, host := "http://", t.Address
	if t.TLS != nil {
		scheme, transport.TLSClientConfig = "https://", t.TLS.Clone()
		transport.TLSClientConfig.NextProtos = []string{"http/1.1"}
	}
	if t.Network == "unix" {
		host, transport.Proxy = "localhost", nil
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, t.Network, t.Address)
		}
	}
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &http.Client{Transport: transport, CheckRedirect: noRedirects}, scheme + host
}

func httpGet(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return nil, errNoSuchEndpoint
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("the member responded with %s", resp.Status)
	}
	return io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxBundleFile))
}
