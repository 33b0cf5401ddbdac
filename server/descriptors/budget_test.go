package descriptors

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func newBudget(t *testing.T, limit int, stores *int, others int) (*Budget, *observer.ObservedLogs) {
	t.Helper()
	core, logs := observer.New(zap.WarnLevel)
	b, err := New(Config{
		Limit: limit, Stores: *stores, Open: func() int { return *stores }, Others: func() int { return others }, Logger: zap.New(core),
	})
	require.NoError(t, err)
	t.Cleanup(b.Close)
	return b, logs
}

func TestFileDescriptorLimitIsDividedIntoBudgets(t *testing.T) {
	for _, row := range []struct{ limit, stores, others int }{
		{256, 2, 0}, {256, 2, 4}, {1024, 2, 2}, {1024, 40, 2}, {20000, 1000, 2}, {1 << 20, 1000, 8},
	} {
		b, logs := newBudget(t, row.limit, &row.stores, row.others)
		clients := b.Stats().MostClients
		require.Greater(t, clients, minClients, row)
		sum := process + store*row.stores + link*row.others + monitors + extraPeers + spares + b.Tables + b.LogTables + seed*b.Seeds + clients
		require.Equal(t, row.limit, sum, row)
		require.NoError(t, b.Shard())
		require.Zero(t, logs.Len())
	}
	stores := 2
	b, _ := newBudget(t, 20000, &stores, 2)
	require.Equal(t, maxTables, b.Tables, "where there are many, the store has as many tables open as it likes")
	b, _ = newBudget(t, 512<<10, &stores, 2)
	require.Equal(t, maxTables+maxExtraTables, b.Tables, "systemd's default limit")
}

func TestLowFileDescriptorLimitIsReported(t *testing.T) {
	stores := 2
	b, logs := newBudget(t, 64, &stores, 0)
	require.Equal(t, 1, logs.FilterMessageSnippet("raise the open file limit").Len())
	require.ErrorContains(t, b.Shard(),
		"no file descriptors for another shard: 1 shards and 0 client connections share a limit of 64; raise")

	_, err := New(Config{Limit: 256, Stores: 101})
	require.ErrorContains(t, err, "has 100 shards, which need at least 327 file descriptors, but its limit is 256: raise")

	limit, err := Limit()
	require.NoError(t, err)
	var l syscall.Rlimit
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l))
	require.EqualValues(t, min(l.Max, 1<<30), limit, "the soft limit was raised to the hard one")
}

func TestNewShardsLeaveFileDescriptorsForConnectedClients(t *testing.T) {
	stores := 2
	b, _ := newBudget(t, 256, &stores, 0)
	for b.Shard() == nil {
		stores++
	}
	require.Greater(t, stores, 12)
	require.GreaterOrEqual(t, b.Stats().MostClients, minClients)
	stores = 2
	b.clients.open.Store(int64(b.maxClients(0)))
	require.ErrorContains(t, b.Shard(), "close connections")
}

func TestFileDescriptorsAreNotReservedTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stores := 2
		b, _ := newBudget(t, 256, &stores, 0)
		reserved := 0
		for b.Shard() == nil {
			reserved++
		}
		require.Greater(t, reserved, 10)
		stores += reserved - 1
		require.Error(t, b.Shard(), "one is still to come")
		time.Sleep(reservationTTL)
		require.NoError(t, b.Shard(), "it did not")
		b.Close()
	})
}

func TestFileDescriptorsAreReservedForInitialStores(t *testing.T) {
	open := 0
	b, err := New(Config{Limit: 1024, Stores: 20, Open: func() int { return open }, Others: func() int { return 0 }, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer b.Close()
	most := b.Stats().MostClients
	open = 20
	require.Equal(t, most, b.Stats().MostClients)
	open = 10 // simulate a merge of shards
	require.Equal(t, most+10*store, b.Stats().MostClients)
}

func TestConnectionsOverBudgetAreRejected(t *testing.T) {
	stores := 2
	b, logs := newBudget(t, 1024, &stores, 0)
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l := b.Monitors(raw)
	defer l.Close()
	accepted := make(chan net.Conn, monitors+1)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				close(accepted)
				return
			}
			accepted <- conn
		}
	}()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", raw.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	var busy []net.Conn
	for range monitors {
		_, err := dial().Write([]byte("GET"))
		require.NoError(t, err)
		conn := <-accepted
		_, err = conn.Read(make([]byte, 3))
		require.NoError(t, err)
		busy = append(busy, conn)
	}
	for range 3 {
		_, err := dial().Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF, "it is told at once")
	}
	require.EqualValues(t, 3, b.Stats().Refused)
	require.Equal(t, 1, logs.FilterMessageSnippet(
		"rejected a connection from monitoring because no file descriptors are left").Len(), "not one line each")

	require.NoError(t, busy[0].Close())
	_ = busy[0].Close() // counts once
	dial()
	require.NotNil(t, <-accepted, "there is room again")
	require.EqualValues(t, monitors, b.monitors.open.Load())
}

// Idle connections to the metrics port do not lock out a health probe, and the number of
// connections stays within its limit.
func TestIdleMetricsConnectionsAreEvictedForNewOnes(t *testing.T) {
	stores := 2
	b, logs := newBudget(t, 1024, &stores, 0)
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	served := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "true") })}
	defer served.Close()
	go func() { _ = served.Serve(b.Monitors(raw)) }()
	scrapers := make([]*http.Client, 3*monitors)
	for round := range 3 {
		for i := range scrapers {
			if round == 0 {
				scrapers[i] = &http.Client{Transport: &http.Transport{}}
				defer scrapers[i].CloseIdleConnections()
			}
			resp, err := scrapers[i].Get("http://" + raw.Addr().String())
			require.NoError(t, err)
			body, err := io.ReadAll(resp.Body)
			require.NoError(t, errors.Join(err, resp.Body.Close()))
			require.Equal(t, "true", string(body))
			require.LessOrEqual(t, b.monitors.open.Load(), int64(monitors))
		}
	}
	require.Zero(t, b.Stats().Refused)
	require.Zero(t, logs.Len())
}

func TestPeerConnectionsOverBudgetAreRejected(t *testing.T) {
	stores := 2
	b, logs := newBudget(t, 1024, &stores, 2)
	require.True(t, b.Peer(2*link))
	require.False(t, b.Peer(2*link+extraPeers))
	require.Equal(t, 1, logs.Len())
}

func TestReservedFileDescriptorsAreReleasedWhenAStoreRunsOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stores := 2
		b, logs := newBudget(t, 1024, &stores, 0)
		for range spares {
			require.True(t, b.Crowded())
		}
		began := time.Now()
		for b.Crowded() {
		}
		require.InDelta(t, waitTimeout, time.Since(began), float64(pollInterval), "then it waits for a while")
		require.Equal(t, 1, logs.Len())
		require.True(t, b.Peer(0), "the spare descriptors are reserved again")
		require.Len(t, b.mu.spare, spares)
		f := b.mu.spare[0]
		b.Close()
		require.ErrorIs(t, f.Close(), os.ErrClosed)
	})
}
