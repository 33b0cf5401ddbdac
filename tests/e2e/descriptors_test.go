package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestMemberAtOpenFileLimitRejectsNewConnectionsAndSplits checks that connections and splits beyond
// the open file limit are rejected, while the member and its existing clients keep working.
func TestMemberAtOpenFileLimitRejectsNewConnectionsAndSplits(t *testing.T) {
	onlyKvd(t)
	limited := filepath.Join(t.TempDir(), "kvd")
	require.NoError(t, os.WriteFile(limited, fmt.Appendf(nil, "#!/bin/sh\nulimit -n 256 && exec '%s' \"$@\"\n", binaries.server), 0o700))
	c := testcluster.New(t, cluster.Options{Args: noFsync()})
	c.Members[0].SetBinary(limited)
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	cli := testcluster.Client(t, c)
	_, err := cli.Put(testcluster.Context(t), "key", "value")
	require.NoError(t, err)

	var refused string
	for i := range 30 {
		out, err := run(t, binaries.kvctl, "--endpoints="+c.Endpoints()[0], "shard", "split", fmt.Sprintf("key%02d", i))
		if err != nil {
			refused = out
			break
		}
	}
	if !strings.Contains(refused, "no file descriptors for another shard") {
		t.Errorf("splits went on until: %q", refused)
	}

	address := strings.TrimPrefix(c.Endpoints()[0], "http://")
	var last net.Conn
	for range 300 {
		last, err = net.Dial("tcp", address)
		require.NoError(t, err)
		defer last.Close()
	}
	require.NoError(t, last.SetReadDeadline(time.Now().Add(testcluster.Timeout)))
	if _, err := last.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("300 clients were let in: %v", err)
	}
	for i := range 30 {
		_, err := cli.Put(testcluster.Context(t), fmt.Sprintf("key%02d", i), string(make([]byte, 1_000_000)))
		require.NoError(t, err, "a client that was there before")
	}
	if n := strings.Count(c.Members[0].Log(), "rejected a connection from a client"); n != 1 {
		t.Errorf("%d lines in the log say that clients are turned away", n)
	}
}
