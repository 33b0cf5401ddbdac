package healthcmd

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/console"
)

const (
	// maxConsoleMessage limits the size of a request from the browser, in bytes. It equals the
	// default of kvctl's --max-request-bytes.
	maxConsoleMessage = 2 << 20
	// consoleHeaderTimeout and consoleHeaderBytes limit the read time and size of HTTP headers.
	consoleHeaderTimeout = 10 * time.Second
	consoleHeaderBytes   = 64 << 10
	// consoleShutdownTimeout is how long running requests may continue after the command is
	// interrupted.
	consoleShutdownTimeout = time.Second
)

// NewConsoleCommand returns `kvctl console`.
func NewConsoleCommand(global *command.GlobalFlags) *cobra.Command {
	port := 0
	cmd := &cobra.Command{
		Use:   "console",
		Short: "Serves the web console on this machine",
		Long: `Serves the web console on a loopback address. Every member also serves the console at /console/; use
this command if your browser cannot reach the members, or if they require client certificates.

The console uses this command's endpoints, certificates and user. If authentication is enabled and
neither --user nor the certificate names a user, the console shows a login form.

The command prints a URL and an access code. The console asks for the code, so that other users of
this machine cannot use your credentials. Both are valid until you stop the command.`,
		Args:    cobra.NoArgs,
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if port < 0 || port > 65535 {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--port is %d: it must be between 0 and 65535", port))
			}
			cmd.SilenceUsage = true
			client, err := cli.Connect(cmd, global)
			if err != nil {
				return err
			}
			defer client.Close()
			size := global.MaxCallSendMsgSize
			if size <= 0 {
				size = maxConsoleMessage
			}
			var calls http.Handler
			if calls, err = gateway.New(client.ActiveConnection(), size); err != nil {
				return err
			}
			if certificateNamesUser(cmd.Context(), client, global) {
				calls = asCertificateUser(calls)
			}
			calls = withContextName(calls, cli.ContextName(cmd))
			listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			return serveConsole(ctx, listener, calls, rand.Text(), cmd.OutOrStdout())
		},
	}
	cmd.Flags().IntVar(&port, "port", 0, "port to listen on; 0 picks a free port")
	return cmd
}

// certificateNamesUser reports whether kvctl logs in with its client certificate. A certificate
// whose name is unknown to the cluster only admits the connection, so the console must ask for a
// password. If the cluster cannot answer, for example without quorum, the certificate is tried.
func certificateNamesUser(ctx context.Context, client clientv3.Auth, global *command.GlobalFlags) bool {
	pair, err := tls.LoadX509KeyPair(global.TLS.CertFile, global.TLS.KeyFile)
	if err != nil || global.User != "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, global.CommandTimeOut)
	defer cancel()
	_, err = client.UserGet(ctx, pair.Leaf.Subject.CommonName)
	return !errors.Is(err, rpctypes.ErrUserNotFound)
}

// asCertificateUser makes the gateway's calls act as the user of kvctl's certificate. A member
// ignores the certificate of a call that has a forwarded Accept header, because a gateway usually
// serves other people. Here, the access code shows that the caller is the certificate's owner.
func asCertificateUser(calls http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.Header.Del("Accept")
		calls.ServeHTTP(w, r)
	})
}

// withContextName adds the name of kvctl's context to each response. The console shows it as the
// cluster's name.
func withContextName(calls http.Handler, name string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Kvd-Console-Context", url.PathEscape(name))
		calls.ServeHTTP(w, r)
	})
}

// serveConsole serves the web console until ctx is canceled. It takes ownership of the listener.
func serveConsole(ctx context.Context, listener net.Listener, calls http.Handler, code string, out io.Writer) error {
	server := &http.Server{
		Handler:           consolePages(calls, code, listener.Addr().String()),
		ReadHeaderTimeout: consoleHeaderTimeout, MaxHeaderBytes: consoleHeaderBytes,
	}
	if _, err := fmt.Fprintf(out, "The console is at  http://%s/console/\nIt asks for a code  %s\nPress Ctrl-C to stop.\n",
		listener.Addr(), code); err != nil {
		return errors.Join(err, listener.Close())
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	leave, cancel := context.WithTimeout(context.WithoutCancel(ctx), consoleShutdownTimeout)
	defer cancel()
	if server.Shutdown(leave) != nil {
		_ = server.Close() // the grace period is over
	}
	<-ended
	return nil
}

// consolePages serves the pages to every client, and API calls only to clients with the access
// code. It accepts only requests for exactly this address, to prevent DNS rebinding.
func consolePages(calls http.Handler, code, address string) http.Handler {
	_, port, _ := net.SplitHostPort(address)
	local := net.JoinHostPort("localhost", port)
	mux := http.NewServeMux()
	pages := console.Handler()
	mux.Handle("/console", pages)
	mux.Handle("/console/", pages)
	mux.Handle("/{$}", http.RedirectHandler("/console/", http.StatusFound))
	mux.HandleFunc("/v3/", func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get(console.CodeHeader)), []byte(code)) != 1 {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusUnauthorized)
			_, _ = io.WriteString(w, `{"code":16,"message":"the code of kvctl console is missing or wrong"}`)
			return
		}
		calls.ServeHTTP(w, r)
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != address && r.Host != local {
			http.Error(w, "Wrong host name. Open the console at "+address+".", http.StatusMisdirectedRequest)
			return
		}
		mux.ServeHTTP(w, r)
	})
}
