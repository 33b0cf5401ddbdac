package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testCluster = 0xc1

// testNet is a set of meshes on loopback that know each other's addresses.
type testNet struct {
	t  testing.TB
	mu sync.Mutex
	// urls holds each member's peer URLs.
	urls map[uint64][]string
}

func newTestNet(t testing.TB) *testNet {
	return &testNet{t: t, urls: make(map[uint64][]string)}
}

func (n *testNet) addresses(member uint64) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.urls[member]
}

func (n *testNet) set(member uint64, urls ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.urls[member] = urls
}

// member creates a listening mesh and adds it to the member list. adjust may change its
// configuration.
func (n *testNet) member(id uint64, adjust func(*Config)) *Mesh {
	n.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(n.t, err)
	cfg := Config{ClusterID: testCluster, MemberID: id, Incarnation: 1, Listeners: []net.Listener{l}, Addresses: n.addresses,
		Logger: zaptest.NewLogger(n.t, zaptest.Level(zap.WarnLevel))}
	scheme := "http"
	if adjust != nil {
		adjust(&cfg)
	}
	if cfg.ServerTLS != nil {
		scheme = "https"
	}
	n.set(id, fmt.Sprintf("%s://%s", scheme, l.Addr()))
	m, err := New(cfg)
	require.NoError(n.t, err)
	n.t.Cleanup(m.Close)
	return m
}

func ignore(uint64, []byte) {}

func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func connect(t testing.TB, from, to *Mesh, ch Channel) {
	t.Helper()
	require.NoError(t, from.WaitConnected(testContext(t), to.MemberID(), ch))
}

// eventually polls a condition until it is true.
func eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
		<-tick.C
	}
}

func refusal(t *testing.T, from *Mesh, to uint64) *RefusedError {
	t.Helper()
	var refused *RefusedError
	eventually(t, "the connection is refused", func() bool {
		err := from.Send(to, ChannelRaft, []byte("x"))
		if !errors.Is(err, ErrNotConnected) {
			t.Fatalf("Send: %v", err)
		}
		return slices.ContainsFunc(from.Peers(), func(s Status) bool { return s.Member == to && errors.As(s.Err, &refused) })
	})
	return refused
}
