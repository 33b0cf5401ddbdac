package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/migrate/proxy"
)

const proxyUsage = `Usage:

  kvd proxy --from URL[,URL...] [--to URL[,URL...]] [flags]
    Listen at the address that clients use for etcd, and forward their requests. During a migration's cutover,
    requests wait and then go to the new cluster, so clients see a pause but no errors. http://ADDRESS/proxy lists
    the clients that still use the proxy.

  --from ''
    Client URLs of the source cluster.
  --to ''
    Client URLs of the destination cluster. Without it, the proxy always forwards to --from.
  --from-cacert '', --from-cert '', --from-key ''
    CA bundle, client certificate and client key for connections to --from.
  --to-cacert '', --to-cert '', --to-key ''
    CA bundle, client certificate and client key for connections to --to. A client never acts as the user of
    --from-cert or --to-cert: with authentication enabled, clients must log in with a password.
  --user ''
    name:password of a user with the root role, if authentication is enabled. Set KVD_PROXY_USER instead to keep
    the password out of the process list.

These flags have the same meaning as for a member: %s.
`

// shared lists the member flags that the proxy accepts too.
var shared = []string{
	"listen-client-urls", "listen-metrics-urls", "cert-file", "key-file", "client-cert-auth", "trusted-ca-file", "client-crl-file",
	"client-cert-allowed-hostname", "cipher-suites", "tls-min-version", "tls-max-version", "max-request-bytes",
	"log-level", "log-format", "log-outputs",
}

// sideFlags are the connection flags of the source or the destination cluster.
type sideFlags struct{ endpoints, cacert, cert, key string }

func (s *sideFlags) add(flags *flag.FlagSet, name string) {
	flags.StringVar(&s.endpoints, name, "", "")
	flags.StringVar(&s.cacert, name+"-cacert", "", "")
	flags.StringVar(&s.cert, name+"-cert", "", "")
	flags.StringVar(&s.key, name+"-key", "", "")
}

// side builds the proxy's connection settings for the source or the destination cluster: endpoints,
// credentials and TLS.
func (s *sideFlags) side(name, user string) (side proxy.Side, err error) {
	side.User, side.Password, _ = strings.Cut(user, ":")
	if s.endpoints != "" {
		side.Endpoints = strings.Split(s.endpoints, ",")
	}
	if !slices.ContainsFunc(side.Endpoints, func(e string) bool { return strings.HasPrefix(e, "https://") }) {
		if s.cacert != "" || s.cert != "" || s.key != "" {
			return side, fmt.Errorf("certificates are set for --%s, but it has no https URL", name)
		}
		return side, nil
	}
	info := transport.TLSInfo{TrustedCAFile: s.cacert, CertFile: s.cert, KeyFile: s.key}
	if side.TLS, err = info.ClientConfig(); err != nil {
		return side, fmt.Errorf("certificates of --%s: %w", name, err)
	}
	return side, nil
}

// runProxy runs "kvd proxy" and returns the exit code.
func runProxy(p *invocation) int {
	usage := fmt.Sprintf(proxyUsage, "--"+strings.Join(shared, ", --"))
	flags := flag.NewFlagSet("kvd proxy", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	var from, to sideFlags
	from.add(flags, "from")
	to.add(flags, "to")
	user := flags.String("user", "", "")
	for _, name := range shared {
		if name == "client-cert-auth" {
			flags.Bool(name, false, "")
		} else {
			flags.String(name, "", "")
		}
	}
	err := flags.Parse(p.args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		_, err := io.WriteString(p.stdout, usage)
		return exitWith(exitStopped, err)
	case err == nil && flags.NArg() > 0:
		err = fmt.Errorf("%q is not a valid flag", flags.Arg(0))
	case err == nil && from.endpoints == "":
		err = errors.New("--from is missing: set it to the client URLs of the cluster to forward to")
	}
	if err != nil {
		fmt.Fprintf(p.stderr, "kvd proxy: %v\n\n%s", err, usage)
		return exitUsage
	}
	*user = cmp.Or(*user, lookup(p.environ, "KVD_PROXY_USER"))

	// A proxy advertises no URL, but config.Parse requires one if listen URLs are set.
	args := []string{"--advertise-client-urls=http://localhost:2379"}
	flags.Visit(func(f *flag.Flag) {
		if slices.Contains(shared, f.Name) {
			args = append(args, "--"+f.Name+"="+f.Value.String())
		}
	})
	invocation, err := config.Parse(args, nil)
	if err != nil {
		return refuse(p.stderr, err)
	}
	cfg := invocation.Config
	logger, level, err := cfg.NewLogger()
	if err != nil {
		return refuse(p.stderr, err)
	}
	defer func() { _ = logger.Sync() }() // syncing a terminal fails, which is harmless
	logGRPC(logger, level)
	settings := proxy.Config{MaxRequestBytes: int(cfg.MaxRequestBytes), Logger: logger}
	settings.Gateway = func(conn *grpc.ClientConn, maxMessage int) (http.Handler, error) {
		return gateway.New(conn, maxMessage)
	}
	if settings.From, err = from.side("from", *user); err == nil {
		settings.To, err = to.side("to", *user)
	}
	if err != nil {
		return failedToStart(p.stderr, logger, err)
	}
	return serveProxy(p, cfg, settings)
}

// serveProxy runs a proxy until a signal arrives or a listener fails.
func serveProxy(p *invocation, cfg *config.Config, settings proxy.Config) int {
	logger := settings.Logger
	if err := cfg.SetupTLS(logger); err != nil {
		return failedToStart(p.stderr, logger, err)
	}
	secure, err := cfg.ClientServerTLS()
	if err != nil {
		return failedToStart(p.stderr, logger, err)
	}
	ports, err := cfg.ListenClients()
	if err != nil {
		return failedToStart(p.stderr, logger, err)
	}
	running, err := proxy.New(settings)
	if err != nil {
		for i := range ports {
			_ = ports[i].Close()
		}
		return failedToStart(p.stderr, logger, err)
	}
	broken := make(chan error, len(ports)+len(cfg.ListenMetricsURLs))
	serve := func(port config.Listener, serve func(proxy.Listener) error) {
		listener := proxy.Listener{Listener: port.Listener}
		if port.Secure() {
			listener.TLS = secure
		}
		go func() {
			if err := serve(listener); err != nil {
				broken <- fmt.Errorf("%s: %w", &port.URL, err)
			}
		}()
	}
	for _, port := range ports {
		serve(port, running.Serve)
		logger.Info("serving clients", zap.Stringer("url", &port.URL), zap.Strings("from", settings.From.Endpoints), zap.Strings("to", settings.To.Endpoints))
	}
	monitors, err := cfg.ListenMetrics()
	if err != nil {
		running.Close()
		return failedToStart(p.stderr, logger, err)
	}
	for _, port := range monitors {
		serve(port, func(l proxy.Listener) error { return servePages(l, running) })
	}
	logger.Info("ready to serve client requests")
	notifySystemd(logger, "READY=1")
	code, asked := exitStopped, false
	select {
	case first := <-p.signals:
		asked = true
		logger.Info("received signal; shutting down", zap.Stringer("signal", first))
	case err := <-broken:
		plainly(logger).Error("the proxy failed", zap.Error(err))
		code = exitFailed
	}
	notifySystemd(logger, "STOPPING=1")
	for _, port := range monitors {
		_ = port.Close()
	}
	return max(code, endWith(p, logger, asked, running.Close))
}

// servePages serves the proxy's own HTTP endpoints on a separate port.
func servePages(l proxy.Listener, running *proxy.Proxy) error {
	listener := l.Listener
	if l.TLS != nil {
		listener = tls.NewListener(listener, l.TLS)
	}
	server := &http.Server{Handler: http.HandlerFunc(running.OwnPages), ReadHeaderTimeout: 20 * time.Second}
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
