package service

import (
	"net/http"
	"net/http/pprof"

	"go.uber.org/zap"
	"golang.org/x/net/trace"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/feature"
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
