package main

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/api/gateway"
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

func newConsoleCommand(global *command.GlobalFlags) *cobra.Command {
	port := 0
	cmd := &cobra.Command{
		Use:   "console",
		Short: "Serves the web console on this machine",
		Long: `Serves the web console on a loopback address. Every member also serves the console at /console/; use
this command if your browser cannot reach the members, or if they require client certificates.

The console uses this command's endpoints, certificates and user. If authentication is enabled and
--user is not set, the console shows a login form.

The command prints a URL and an access code. The console asks for the code, so that other users of
this machine cannot use your credentials. Both are valid until you stop the command.`,
		Args:    cobra.NoArgs,
		GroupID: shardGroup,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if port < 0 || port > 65535 {
				return &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--port is %d: it must be between 0 and 65535", port)}
			}
			cmd.SilenceUsage = true
			client, err := connect(cmd, global)
			if err != nil {
				return err
			}
			defer client.Close()
			listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
			if err != nil {
				return &codedError{cobrautl.ExitBadArgs, err}
			}
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			size := global.MaxCallSendMsgSize
			if size <= 0 {
				size = maxConsoleMessage
			}
			return serveConsole(ctx, listener, client.ActiveConnection(), size, rand.Text(), cmd.OutOrStdout())
		},
	}
	cmd.Flags().IntVar(&port, "port", 0, "port to listen on; 0 picks a free port")
	return cmd
}

// serveConsole serves the web console until ctx is canceled. It takes ownership of the listener.
func serveConsole(ctx context.Context, listener net.Listener, conn *grpc.ClientConn, maxMessage int, code string, out io.Writer) error {
	calls, err := gateway.New(conn, maxMessage)
	if err != nil {
		return errors.Join(err, listener.Close())
	}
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
