package joining

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFailedJoinNamesCauseAndRemedy(t *testing.T) {
	start := func(secure *tls.Config) *httptest.Server {
		s := httptest.NewUnstartedServer(http.NotFoundHandler())
		s.Config.ErrorLog, s.TLS = log.New(io.Discard, "", 0), secure
		if secure == nil {
			s.Start()
		} else {
			s.StartTLS()
		}
		t.Cleanup(s.Close)
		return s
	}
	plain, secure, stopped := start(nil), start(&tls.Config{ClientAuth: tls.RequireAndVerifyClientCert}), start(nil)
	stopped.Close()
	trusting := &tls.Config{RootCAs: x509.NewCertPool()}
	trusting.RootCAs.AddCert(secure.Certificate())
	for _, c := range []struct {
		url    string
		config *tls.Config
		want   string
	}{
		{strings.Replace(secure.URL, "https", "http", 1), &tls.Config{}, "requires TLS: use https://"},
		{strings.Replace(plain.URL, "http", "https", 1), trusting, "does not use TLS: use http://"},
		{secure.URL, &tls.Config{RootCAs: x509.NewCertPool()}, "unknown CA: set --peer-trusted-ca-file"},
		{secure.URL, &tls.Config{RootCAs: trusting.RootCAs, ServerName: "other.test"}, "has an invalid certificate"},
		{secure.URL, trusting, "set --peer-cert-file and --peer-key-file"},
		{plain.URL, trusting, "check that these are peer URLs"},
		{stopped.URL, trusting, "start its initial members with --initial-cluster"},
	} {
		require.ErrorContains(t, explainFailure(t.Context(), []string{c.url}, c.config, errors.New("failed")), c.want)
	}
}
