package tenants

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

// TestNewMemberDoesNotOpenPortOfAnotherTenant adds a member whose port range is shifted by one. It
// has no record of earlier ranges, like a member that was replaced.
func TestNewMemberDoesNotOpenPortOfAnotherTenant(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 1, TenantPorts: 4})
	for _, name := range []string{"a", "b"} {
		h.run("tenant create --port " + name)
		h.put(h.client(name, nil), "name", name)
	}
	portOfB := netip.MustParseAddrPort(strings.TrimPrefix(h.Members[0].TenantURL(2), "http://")).Port()
	m, err := h.Add(h.Members[0])
	require.NoError(t, err)
	args := func(first uint16) []string { // a second address lets both members use the same ports
		return []string{
			"--join=" + h.Members[0].PeerURL,
			"--listen-client-urls=" + strings.Replace(m.ClientURL, "127.0.0.1", "127.0.0.2", 1),
			fmt.Sprintf("--tenant-ports=%d-%d", first, first+2),
		}
	}
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	nameAtPort := func() (string, error) {
		out, err := web.Post(fmt.Sprintf("http://127.0.0.2:%d/v3/kv/range", portOfB), "", strings.NewReader(`{"key":"bmFtZQ=="}`))
		if err != nil {
			return "", err
		}
		defer out.Body.Close()
		text, err := io.ReadAll(out.Body)
		return string(text), err
	}
	restartAndExpect := func(first uint16, tenant string) {
		m.SetArgs(args(first)...)
		require.NoError(t, m.Restart(h.ctx))
		h.until(func(t *assert.CollectT) {
			text, err := nameAtPort()
			require.NoError(t, err)
			require.Contains(t, text, fmt.Sprintf(`"value":%q`, base64.StdEncoding.EncodeToString([]byte(tenant))))
		})
	}
	m.SetArgs(args(portOfB)...)
	require.NoError(t, m.Restart(h.ctx))
	_, err = nameAtPort()
	require.ErrorContains(t, err, "connection refused")
	require.Contains(t, m.Log(), "belongs to another tenant on "+h.Members[0].Name)

	require.NoError(t, m.Kill())
	restartAndExpect(portOfB-1, "b")

	// Deleting the ledger confirms a new range, once the member hosts tenants.
	h.waitForMembers(2)
	require.NoError(t, m.Kill())
	require.NoError(t, os.Remove(filepath.Join(m.DataDir, "tenant-ports.json")))
	restartAndExpect(portOfB, "a")
}
