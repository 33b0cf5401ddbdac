package netutil

import (
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// Find returns distinct, free ports, and uses a preferred port if it is free.
func TestFindReturnsDistinctFreePortsAndHonorsPreferredPort(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	port := taken.Addr().(*net.TCPAddr).Port
	ports, err := FindFreePorts(0, port, 0)
	require.NoError(t, err)
	seen := map[int]bool{port: true}
	for _, p := range ports {
		require.False(t, seen[p], "port %d twice", p)
		seen[p] = true
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", p))
		require.NoError(t, err)
		require.NoError(t, l.Close())
	}
	wished, err := FindFreePorts(ports[0])
	require.NoError(t, err)
	require.Equal(t, ports[:1], wished)
}
