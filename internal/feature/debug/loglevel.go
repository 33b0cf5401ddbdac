package debug

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
)

const (
	// maxLevelBytes is far more than any request to change the level needs.
	maxLevelBytes = 1 << 10
	// authTimeout is how long a change waits for the sequencer to confirm the caller's permission.
	authTimeout = 2 * time.Second
)

// serveLogLevel returns the log level as {"level":"info"}, and changes it on PUT, as older versions
// of etcd did. A change requires the root role, because the level fatal silences the audit log.
func (c Config) serveLogLevel(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet, http.MethodPut:
	default:
		w.Header().Set("Allow", http.MethodGet+", "+http.MethodPut)
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
		return
	}
	if r.Method == http.MethodPut {
		if err := c.requireRoot(r); err != nil {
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
		// curl labels every body as a form.
		r.Header.Set("Content-Type", "application/json")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	before := c.Level.Level()
	c.Level.ServeHTTP(w, r)
	if after := c.Level.Level(); after != before {
		// This is a warning, so that it is logged at the usual levels.
		c.Logger.Warn("changed the log level", zap.Stringer("from", before), zap.Stringer("to", after), zap.String("remote", r.RemoteAddr))
	}
}

// requireRoot checks the token in the Authorization header. Logs matter most when the sequencer
// does not respond, so in that case this member's own copy of the users decides.
func (c Config) requireRoot(r *http.Request) error {
	if c.Auth == nil {
		return nil
	}
	ctx := r.Context()
	if token := r.Header.Get("Authorization"); token != "" {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs("authorization", token))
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
		status.Convert(err).Message()+": to change the log level, send the token of a user with the root role in the "+
			"Authorization header", code)
}
