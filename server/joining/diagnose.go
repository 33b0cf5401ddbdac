package joining

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// diagnoseTimeout limits the diagnosis of a peer URL that is known to fail.
const diagnoseTimeout = 2 * time.Second

const bootstrapAdvice = "a member can only join a running cluster; to bootstrap a new cluster, " +
	"start its initial members with --initial-cluster and --initial-cluster-state=new"

// explainFailure diagnoses why connecting to all the given peer URLs failed with err. It returns an
// error with the likely cause and the remedy.
func explainFailure(ctx context.Context, urls []string, clientTLS *tls.Config, err error) error {
	problems, listening := diagnoseAll(ctx, urls, clientTLS)
	switch {
	case ctx.Err() != nil:
		return err
	case len(problems) > 0:
		return errors.New(strings.Join(problems, "; "))
	case listening:
		return fmt.Errorf("%w; check that these are peer URLs, and that kvctl status reports quorum; %s", err, bootstrapAdvice)
	}
	return fmt.Errorf("%w; no member is running at these URLs: check the addresses and firewalls; %s", err, bootstrapAdvice)
}

// brokeOff reports whether a probe connected but failed before the peer responded.
func brokeOff(err error) bool {
	if _, refused := errors.AsType[*peer.RefusedError](err); err == nil || refused {
		return false
	}
	op, ok := errors.AsType[*net.OpError](err)
	return !(ok && (op.Op == "dial" || op.Timeout())) && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled)
}

// warnAboutTLS logs any TLS problems with the given peer URLs. Without this warning, a member that
// bootstraps a cluster would wait for these peers without saying why.
func warnAboutTLS(ctx context.Context, log *zap.Logger, urls []string, clientTLS *tls.Config) {
	problems, _ := diagnoseAll(ctx, urls, clientTLS)
	if len(problems) > 0 && log != nil {
		log.Warn("cannot connect to a peer because of the TLS configuration", zap.Strings("problems", problems))
	}
}

// diagnoseAll returns the TLS problems of peer URLs, and whether any of them accepts connections.
func diagnoseAll(ctx context.Context, urls []string, clientTLS *tls.Config) (problems []string, listening bool) {
	found, connected := make([]string, len(urls)), make([]bool, len(urls))
	var wg sync.WaitGroup
	for i, u := range urls {
		wg.Go(func() { found[i], connected[i] = diagnose(ctx, u, clientTLS) })
	}
	wg.Wait()
	for i, u := range urls {
		listening = listening || connected[i]
		if found[i] != "" {
			problems = append(problems, u+" "+found[i])
		}
	}
	return problems, listening
}

// diagnose tries a TLS handshake with a peer URL, whatever its scheme. problem is empty if TLS is
// not the reason why the URL fails.
func diagnose(ctx context.Context, peerURL string, clientTLS *tls.Config) (problem string, listening bool) {
	u, err := url.Parse(peerURL)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" {
		return "", true // not an HTTP(S) URL (a Unix socket, for example), so there is nothing to diagnose
	}
	ctx, cancel := context.WithTimeout(ctx, diagnoseTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return "", false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	cfg := &tls.Config{}
	if clientTLS != nil {
		cfg = clientTLS.Clone()
	}
	if cfg.ServerName == "" {
		cfg.ServerName = u.Hostname()
	}
	secure := tls.Client(conn, cfg)
	err = secure.HandshakeContext(ctx)
	invalid, unverified := errors.AsType[*tls.CertificateVerificationError](err)
	speaksTLS := err == nil || unverified || isAlert(err)
	switch {
	case u.Scheme == "http" && speaksTLS:
		return "requires TLS: use https:// in the peer URLs, and set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file", true
	case u.Scheme == "http", ctx.Err() != nil:
		return "", true
	case errors.As(err, new(tls.RecordHeaderError)):
		return "does not use TLS: use http:// in the peer URLs", true
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "has a certificate from an unknown CA: set --peer-trusted-ca-file to the cluster's peer CA", true
	case unverified:
		return fmt.Sprintf("has an invalid certificate (%v): use a host name that the certificate lists, or renew the certificate", invalid.Err), true
	case err == nil:
		// In TLS 1.3, the server rejects a client certificate after the client's handshake.
		_, err = secure.Read(make([]byte, 1))
	}
	if isAlert(err) {
		return fmt.Sprintf("rejects this member (%v): set --peer-cert-file and --peer-key-file to a certificate "+
			"from the cluster's peer CA, with a name that the members allow", err), true
	}
	return "", true
}

// isAlert reports whether the other side has ended a connection with a TLS alert.
func isAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}
