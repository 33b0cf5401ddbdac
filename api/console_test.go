package api

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/admin"
)

func TestConsoleIsServedOnlyWithJSONGatewayEnabled(t *testing.T) {
	for _, row := range []struct {
		gateway, console bool
		code             int
		text             string
	}{
		{true, true, 200, "<!doctype html>"},
		{false, true, 404, "--enable-grpc-gateway=false"},
		{true, false, 404, "404 page not found"},
	} {
		f := newFixture(t, func(c *Config) {
			c.Gateway = row.gateway
			c.add(admin.NewConsoleService(row.console, row.gateway))
		})
		code, body := f.request(http.MethodGet, "/console/", "")
		require.Equal(t, row.code, code, row)
		require.Contains(t, body, row.text)
		http.DefaultClient.CloseIdleConnections()
	}
}
