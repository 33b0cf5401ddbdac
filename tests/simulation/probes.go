package simulation

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// fetch returns the body of one of the member's HTTP endpoints. Any status but 200 is an error.
func (m *member) fetch(ctx context.Context, path string) ([]byte, error) {
	return m.fetchFrom(ctx, m.ClientURL(), path)
}

// fetchFrom is like fetch for any of the member's client URLs, such as a tenant's.
func (m *member) fetchFrom(ctx context.Context, url, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Transport{DisableKeepAlives: true, DisableCompression: true}).RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s of %s: %s %s", path, m.Name, resp.Status, body)
	}
	return body, err
}

// probe returns an error unless /health or /readyz reports success.
func (m *member) probe(ctx context.Context, path string) error {
	return m.probeAt(ctx, m.ClientURL(), path)
}

func (m *member) probeAt(ctx context.Context, url, path string) error {
	body, err := m.fetchFrom(ctx, url, path)
	var report struct{ Health string }
	if err == nil && path == "/health" && (json.Unmarshal(body, &report) != nil || report.Health != "true") {
		return fmt.Errorf("%s of %s: %s", path, m.Name, body)
	}
	return err
}

// metric returns the value of a metric without labels.
func (m *member) metric(ctx context.Context, name string) (float64, error) {
	body, err := m.fetch(ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(body)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("%s has no metric %s", m.Name, name)
}
