package migrate

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/kvd-io/kvd/feature/migrate/proxy"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
)

func encoded(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

// postJSON starts a request, and returns a function that returns the next line of the response.
func postJSON(ctx context.Context, t *testing.T, url, body string) (next func() string) {
	request := must(http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body)))
	request.Header.Set("User-Agent", "json-client")
	lines := make(chan string, 16)
	go func() {
		defer close(lines)
		resp, err := http.DefaultClient.Do(request)
		if err != nil {
			return
		}
		defer resp.Body.Close()
		for text := bufio.NewScanner(resp.Body); text.Scan(); {
			lines <- text.Text()
		}
	}()
	return func() string {
		t.Helper()
		line, ok := <-lines
		require.True(t, ok, "the response from %s has ended", url)
		return line
	}
}

// openWebSocket returns a function that sends a message, unless it is empty, and receives one.
func openWebSocket(ctx context.Context, t *testing.T, url string) (exchange func(string) string) {
	conn, _, err := websocket.DefaultDialer.DialContext(ctx, "ws"+strings.TrimPrefix(url, "http"), nil)
	require.NoError(t, err)
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	return func(request string) string {
		t.Helper()
		if request != "" {
			require.NoError(t, conn.WriteMessage(websocket.TextMessage, []byte(request)))
		}
		_, response, err := conn.ReadMessage()
		require.NoError(t, err)
		return string(response)
	}
}

// The cutover needs no confirmation either, because the proxy announces itself.
func TestJSONAndWebSocketClientsFollowTheCutover(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	url := startProxy(t, old.Endpoints(), fresh.Endpoints())
	client := connect(t, url)
	session := must(concurrency.NewSession(client, concurrency.WithTTL(600)))
	held, election := concurrency.NewMutex(session, "job"), concurrency.NewElection(session, "election")
	require.NoError(t, held.Lock(ctx))
	require.NoError(t, election.Campaign(ctx, "first"))
	lease := must(client.Grant(ctx, 600)).ID

	create, renew := fmt.Sprintf(`{"create_request":{"key":%q}}`, encoded("route")), fmt.Sprintf(`{"ID":"%d"}`, lease)
	watch := postJSON(ctx, t, url+"/v3beta/watch", create)
	observe := postJSON(ctx, t, url+"/v3/election/observe", fmt.Sprintf(`{"name":%q}`, encoded("election")))
	lock := postJSON(ctx, t, url+"/v3/lock/lock", fmt.Sprintf(`{"name":%q,"lease":"%d"}`, encoded("job"), lease))
	socketWatch, keepAlive := openWebSocket(ctx, t, url+"/v3/watch"), openWebSocket(ctx, t, url+"/v3/lease/keepalive")
	require.Contains(t, watch(), "created")
	require.Contains(t, socketWatch(create), "created")
	require.Contains(t, observe(), encoded("first"))
	require.Contains(t, keepAlive(renew), `"600"`)
	waitFor(ctx, t, "the JSON client waits for the lock", func() bool { return must(client.Get(ctx, "job/", clientv3.WithPrefix())).Count == 2 })
	require.True(t, slices.ContainsFunc(report(t, url).Clients, func(c proxy.Client) bool {
		return c.Agent == "json-client" && strings.HasPrefix(c.Host, "127.") && c.Watches == 1 && c.Running == 2
	}))

	fromPage := must(http.NewRequestWithContext(ctx, http.MethodPost, url+"/v3/kv/range", strings.NewReader(`{"key":"YQ=="}`)))
	fromPage.Header.Set("Origin", "http://page.invalid")
	resp := must(http.DefaultClient.Do(fromPage))
	require.NoError(t, resp.Body.Close())
	require.Equal(t, "*", resp.Header.Get("Access-Control-Allow-Origin"), "the cluster's --cors applies")

	m := newMover(ctx, t, old, fresh)
	m.until(`"following"`, "start")
	m.run("switch")
	must(client.Put(ctx, "route", "after"))
	require.NoError(t, election.Proclaim(ctx, "second"))
	require.NoError(t, held.Unlock(ctx))
	require.Contains(t, watch(), encoded("after"))
	require.Contains(t, socketWatch(""), encoded("after"))
	require.Contains(t, observe(), encoded("second"))
	require.Contains(t, lock(), `"key"`)
	destination := must(client.Get(ctx, "route")).Header.ClusterId
	require.Contains(t, keepAlive(renew), fmt.Sprint(destination))
}

// A proxy that cannot reach the new cluster must not let a client keep its lock in the old one.
func TestProxyRenewsNoLeaseInAReplacedEtcd(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	url := startProxy(t, old.Endpoints(), []string{"http://" + testutil.LoopbackAddress(t)})
	admin, client, owner := connect(t, old.Endpoints()...), connect(t, url), anyOwner()
	lease := must(client.Grant(ctx, 600)).ID
	held := must(owner.Raise(ctx, admin))
	waitFor(ctx, t, "the proxy holds requests", func() bool { return report(t, url).Paused })
	must(client.KeepAliveOnce(ctx, lease))

	require.NoError(t, owner.Seal(ctx, admin, held.Revision))
	// A deadline would also reach the proxy, and either side could report it first.
	short, cancel := context.WithCancel(ctx)
	time.AfterFunc(time.Second, cancel)
	require.ErrorIs(t, last(client.KeepAliveOnce(short, lease)), context.Canceled)
	require.NoError(t, owner.Lift(ctx, admin))
	must(client.KeepAliveOnce(ctx, lease))
}
