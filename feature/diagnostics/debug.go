package diagnostics

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"time"

	"go.uber.org/zap"
	"golang.org/x/net/trace"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// DebugConfig selects which debug HTTP endpoints are served.
type DebugConfig struct {
	Pprof, Traces bool
	// Level is nil if the log level cannot be changed. Auth is nil without authentication.
	Level  *zap.AtomicLevel
	Auth   *auth.Service
	Logger *zap.Logger
}

// NewDebug returns the feature that serves the HTTP endpoints for profiles, traces and the log
// level.
func NewDebug(cfg DebugConfig) (f feature.Feature) {
	add := func(pattern string, h http.HandlerFunc) {
		f.Routes = append(f.Routes, feature.Route{Pattern: pattern, Cost: feature.Free, Handler: h})
	}
	if cfg.Traces {
		add("/debug/requests", trace.Traces)
		add("/debug/events", trace.Events)
	}
	if cfg.Pprof {
		add("/debug/pprof/", pprof.Index)
		add("/debug/pprof/cmdline", pprof.Cmdline)
		add("/debug/pprof/profile", pprof.Profile)
		add("/debug/pprof/symbol", pprof.Symbol)
		add("/debug/pprof/trace", pprof.Trace)
	}
	if cfg.Level != nil {
		add("/config/local/log", cfg.serveLogLevel)
	}
	return f
}

const (
	// maxLevelBytes limits the body of a request to change the log level.
	maxLevelBytes = 1 << 10
	// authTimeout is how long a request to change the log level waits for the sequencer to confirm
	// the caller's permission.
	authTimeout = 2 * time.Second
)

// serveLogLevel returns the log level as {"level":"info"}, and changes it on PUT, as older versions
// of etcd did. A change requires the root role, because the level fatal silences the audit log.
func (c DebugConfig) serveLogLevel(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet, http.MethodPut:
	default:
		w.Header().Set("Allow", http.MethodGet+", "+http.MethodPut)
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
		return
	}
	ctx := callContext(r)
	entry := logging.AuditEntry{Action: "LogLevel", Caller: c.caller(ctx)}
	if r.Method == http.MethodPut {
		if err := c.requireRoot(ctx); err != nil {
			entry.Result = status.Code(err)
			logging.LogAudit(ctx, c.Logger, entry)
			rejectChange(w, err)
			return
		}
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxLevelBytes))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if bytes.HasPrefix(bytes.TrimSpace(body), []byte("{")) {
		// Treat the body as JSON regardless of its content type, because curl labels every body as
		// a form by default.
		r.Header.Set("Content-Type", "application/json")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	before := c.Level.Level()
	requested := zap.NewAtomicLevelAt(before)
	requested.ServeHTTP(w, r)
	if after := requested.Level(); after != before {
		// Temporarily use the more verbose of the old and the new level, so that a quieter level
		// does not suppress the log entries about this change.
		c.Level.SetLevel(min(before, after))
		entry.Target = after.String()
		logging.LogAudit(ctx, c.Logger, entry)
		c.Logger.Warn("changed the log level", zap.Stringer("from", before), zap.Stringer("to", after), zap.String("remote", r.RemoteAddr))
		c.Level.SetLevel(after)
	}
}

// callContext returns a context with the address, certificate and token of an HTTP request, in the
// form that a gRPC call has.
func callContext(r *http.Request) context.Context {
	from := &peer.Peer{Addr: &net.UnixAddr{Net: "unix"}}
	if address, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		from.Addr = net.TCPAddrFromAddrPort(address)
	}
	if r.TLS != nil {
		from.AuthInfo = credentials.TLSInfo{State: *r.TLS}
	}
	ctx := peer.NewContext(r.Context(), from)
	if token := r.Header.Get("Authorization"); token != "" {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs("authorization", token))
	}
	return ctx
}

func (c DebugConfig) caller(ctx context.Context) reqctx.Caller {
	caller := reqctx.Caller{Certificate: reqctx.Certificate(ctx)}
	if c.Auth != nil {
		caller.User, _ = c.Auth.CallerName(ctx, c.Auth.Rules()) // empty for an invalid token
	}
	return caller
}

// requireRoot checks that the caller's token or certificate has the root role. If the sequencer
// does not respond, it uses this member's local copy of the users, because logs matter most during
// such an outage.
func (c DebugConfig) requireRoot(ctx context.Context) error {
	if c.Auth == nil {
		return nil
	}
	nothing := func(context.Context) error { return nil }
	wait, cancel := context.WithTimeout(ctx, authTimeout)
	defer cancel()
	err := c.Auth.RunConfirmed(wait, (*auth.Caller).Root, nothing)
	if errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.Unavailable {
		return c.Auth.Run(ctx, (*auth.Caller).Root, nothing)
	}
	return err
}

func rejectChange(w http.ResponseWriter, err error) {
	code := http.StatusServiceUnavailable
	switch status.Code(err) {
	case codes.PermissionDenied:
		code = http.StatusForbidden
	case codes.Unauthenticated, codes.InvalidArgument, codes.FailedPrecondition:
		code = http.StatusUnauthorized
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	http.Error(w,
		status.Convert(err).Message()+": to change the log level, present the client certificate of a user with the "+
			"root role, or send the user's token in the Authorization header", code)
}
