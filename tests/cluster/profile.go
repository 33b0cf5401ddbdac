package cluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
)

// Profiles downloads the given /debug/pprof/ endpoints into dir, as NAME-KIND.pprof. The member
// must run with --enable-pprof.
func (m *Member) Profiles(ctx context.Context, dir string, pages ...string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, page := range pages {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, m.ClientURL+"/debug/pprof/"+page, nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return fmt.Errorf("profile: %w", err)
		}
		data, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			return fmt.Errorf("profile: %w", err)
		}
		kind, _, _ := strings.Cut(page, "?")
		if err := os.WriteFile(filepath.Join(dir, m.Name+"-"+kind+".pprof"), data, 0o644); err != nil {
			return err
		}
	}
	return nil
}
