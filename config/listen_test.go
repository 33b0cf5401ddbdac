package config

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/types"
)

func TestURLsWithSameAddressShareAListener(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	address := free.Addr().String()
	require.NoError(t, free.Close())
	socket := filepath.Join(t.TempDir(), "s")
	cfg := Default()
	cfg.ListenClientURLs = types.MustNewURLs([]string{
		"http://" + address, "https://" + address, "http://127.0.0.1:0", "https://127.0.0.1:0", "unix://" + socket, "unixs://" + socket,
	})
	opened, err := cfg.ListenClients()
	require.NoError(t, err)
	require.Len(t, opened, 4)
	for i := range opened {
		l := &opened[i]
		shared := l.URL.Host == address || l.URL.Path == socket
		require.Equal(t, shared, l.Either, l.URL.String())
		require.True(t, l.Secure() || !shared)
		require.NoError(t, l.Close())
	}
}

// A peer port that trusts any host that can connect causes exactly one warning.
func TestUnprotectedPeerPortCausesOneWarning(t *testing.T) {
	const tls = "--peer-cert-file=c --peer-key-file=k"
	for flags, want := range map[string]int{
		"--listen-peer-urls=http://127.0.0.1:1,http://localhost:2,http://[::1]:3":                                                    0,
		"--listen-peer-urls=http://10.0.0.1:1,http://10.0.0.2:1":                                                                     1,
		"--listen-peer-urls=https://10.0.0.1:1 " + tls:                                                                               1,
		"--listen-peer-urls=https://10.0.0.1:1 --peer-auto-tls":                                                                      1,
		"--listen-peer-urls=https://10.0.0.1:1 --peer-client-cert-auth --peer-trusted-ca-file=ca " + tls:                             0,
		"--listen-peer-urls=https://10.0.0.1:1,http://10.0.0.1:2 --peer-trusted-ca-file=ca " + tls:                                   1,
		"--listen-peer-urls=unix:///run/kvd --initial-advertise-peer-urls=unix:///run/kvd --initial-cluster=default=unix:///run/kvd": 0,
	} {
		got := 0
		for _, w := range parse(t, strings.Fields(flags)...).Warnings {
			if strings.Contains(w.Reason, "can act as a member") {
				got++
			}
		}
		require.Equal(t, want, got, flags)
	}
}
