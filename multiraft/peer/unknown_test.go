package peer

import (
	"crypto/tls"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

func TestUnknownMemberIsReportedOnlyIfItHasRunInThisCluster(t *testing.T) {
	var reported []string
	m := newTestNet(t).member(1, func(c *Config) {
		c.Origin = func() (uint64, version.Level) { return 7, version.Newest }
		c.OnUnknown = func(_ uint64, urls []string) { reported = urls }
	})
	report := func(conn net.Conn, incarnation uint64) []string {
		reported = nil
		m.reportUnknown(conn, hello{from: 2, urls: []string{"http://a:1", "https://a:2"}, origin: origin{known: true, incarnation: incarnation}})
		return reported
	}
	require.Len(t, report(nil, 7), 2)
	require.Equal(t, []string{"https://a:2"}, report(&tls.Conn{}, 7))
	require.Empty(t, report(nil, 0), "a process that has never caught up")
	require.Empty(t, report(nil, 8), "a member of another cluster with the same ID")
}
