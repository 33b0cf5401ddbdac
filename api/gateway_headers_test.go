package api

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/reqctx"
)

func TestGatewayForwardsMetadataExceptItsOwn(t *testing.T) {
	const put = `{"key":"aw=="}`
	f := newFixture(t, withGateway)
	defer http.DefaultClient.CloseIdleConnections()
	forwarded := map[string]string{"hasleader": "true", "token": "a.1", "authorization": "b.2", "client-api-version": "3.7"}
	var pairs []string
	header := http.Header{}
	add := func(key, value string) {
		pairs = append(pairs, "Grpc-Metadata-"+key, value)
		header.Set("Grpc-Metadata-"+key, value)
	}
	for key, value := range forwarded {
		add(key, value)
	}
	add(gatewayCallHeader, "1")
	add(reqctx.GatewayCertificate, "cm9vdA==")
	add("x-forwarded-for", "forged")
	check := func() {
		t.Helper()
		f.router.mu.Lock()
		defer f.router.mu.Unlock()
		for key, value := range forwarded {
			require.Equal(t, []string{value}, f.router.told.Get(key), key)
		}
		require.Empty(t, f.router.told.Get(gatewayCallHeader))
		require.Equal(t, []string{""}, f.router.told.Get(reqctx.GatewayCertificate))
		require.Equal(t, []string{"127.0.0.1"}, f.router.told.Get("x-forwarded-for"))
		f.router.told = nil
	}

	f.post("/v3/kv/put", put, pairs...)
	check()

	socket, resp, err := websocket.DefaultDialer.Dial("ws://"+f.addr+"/v3/kv/put", header)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	defer socket.Close()
	require.NoError(t, socket.WriteMessage(websocket.TextMessage, []byte(put)))
	_, _, err = socket.ReadMessage()
	require.NoError(t, err)
	check()
}

func TestZeroGrpcTimeoutMeansNoTimeout(t *testing.T) {
	f := newFixture(t, withGateway)
	defer http.DefaultClient.CloseIdleConnections()
	for timeout, want := range map[string]int{"0S": http.StatusOK, "00n": http.StatusOK, "1n": http.StatusGatewayTimeout, "0": http.StatusBadRequest} {
		code, body, _ := f.post("/v3/kv/put", `{"key":"aw=="}`, "Grpc-Timeout", timeout)
		require.Equal(t, want, code, "%s: %s", timeout, body)
	}
}

func TestGatewayCreatesAllWatchesOfOneBody(t *testing.T) {
	const watches = 1500
	f := newFixture(t, withGateway)
	f.openWatch()
	client := &http.Client{Timeout: time.Minute}
	body := strings.Repeat(`{"create_request":{"key":"Zm9v"}}`, watches)
	resp, err := client.Post("http://"+f.addr+"/v3/watch", "application/json", strings.NewReader(body))
	require.NoError(t, err)
	defer resp.Body.Close()
	messages := json.NewDecoder(resp.Body)
	for i := range watches {
		var message created
		require.NoError(t, messages.Decode(&message), "watch %d", i)
		require.True(t, message.Result.Created)
	}
}
