package kubeadm

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const configMaps = "https://10.99.0.1:6443/api/v1/namespaces/default/configmaps"

// writer creates ConfigMaps through the API server, one at a time.
type writer struct {
	cancel context.CancelFunc
	done   chan struct{}
	// acknowledged lists the names of the ConfigMaps that the API server has created.
	acknowledged []string
	// pauses lists the times of more than a second between two acknowledgments.
	pauses []time.Duration
}

func startWriter(t *testing.T, prefix string) *writer {
	const pki = "/etc/kubernetes/pki/"
	// kubeadm lets the API server's own client certificate do everything.
	cert, err := tls.LoadX509KeyPair(pki+"apiserver-kubelet-client.crt", pki+"apiserver-kubelet-client.key")
	require.NoError(t, err)
	ca, err := os.ReadFile(pki + "ca.crt")
	require.NoError(t, err)
	config := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: stepTimeout}

	ctx, cancel := context.WithCancel(t.Context())
	w := &writer{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(w.done)
		last := time.Now()
		for i := 0; timeutil.Sleep(ctx, 100*time.Millisecond); i++ {
			name := fmt.Sprintf("%s-%d", prefix, i)
			response, err := client.Post(configMaps, "application/json", strings.NewReader(`{"metadata": {"name": "`+name+`"}}`))
			if err != nil {
				continue
			}
			_ = response.Body.Close() // the status is enough
			if response.StatusCode != http.StatusCreated {
				continue
			}
			if pause := time.Since(last); pause > time.Second {
				w.pauses = append(w.pauses, pause.Round(100*time.Millisecond))
			}
			w.acknowledged, last = append(w.acknowledged, name), time.Now()
		}
	}()
	return w
}

// stop waits for the last write, and returns the names of the ConfigMaps that must exist.
func (w *writer) stop(t *testing.T) []string {
	t.Helper()
	w.cancel()
	<-w.done
	require.NotEmpty(t, w.acknowledged)
	t.Logf("%d writes through the API server, with these pauses of more than a second: %v", len(w.acknowledged), w.pauses)
	return w.acknowledged
}
