package api

import (
	"encoding/json"
	"expvar"
	"net/http"

	etcd "go.etcd.io/etcd/api/v3/version"

	"github.com/kvd-io/kvd/version"
)

// routes is a ServeMux that remembers its patterns, so that a test can check that every route
// declares how it counts against a tenant's traffic limit.
type routes struct {
	http.ServeMux
	patterns []string
}

// Handle registers a handler.
func (r *routes) Handle(pattern string, h http.Handler) {
	r.patterns = append(r.patterns, pattern)
	r.ServeMux.Handle(pattern, h)
}

// HandleFunc registers a function.
func (r *routes) HandleFunc(pattern string, f http.HandlerFunc) { r.Handle(pattern, f) }

// httpHandler returns the HTTP endpoints of the client port, or those of a metrics port.
func (s *Server) httpHandler(metricsOnly bool) http.Handler {
	mux := s.routes(metricsOnly)
	if metricsOnly {
		return mux
	}
	return &httpGuard{
		next: mux, log: s.cfg.Logger, cors: s.cfg.CORS, hosts: s.cfg.HostWhitelist, tenancy: s.cfg.Tenancy,
		ignoresCertificate: func() bool { return s.gateway != nil && s.cfg.CertificateNames() },
	}
}

func (s *Server) routes(metricsOnly bool) *routes {
	mux := &routes{}
	mux.Handle("/metrics", s.metricsHandler())
	s.healthRoutes(mux)
	if metricsOnly {
		return mux
	}
	mux.HandleFunc("/version", getOnly(s.serveVersion))
	if !s.cfg.Tenancy.Tenant {
		mux.Handle("/debug/vars", getOnly(expvar.Handler().ServeHTTP))
	}
	if s.gateway != nil {
		mux.Handle("/v3/", s.gateway)
	}
	for _, r := range s.features.Routes {
		mux.Handle(r.Pattern, r.Handler)
	}
	return mux
}

func getOnly(f http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			w.Header().Set("Allow", http.MethodGet)
			http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
			return
		}
		f(w, r)
	}
}

func (s *Server) serveVersion(w http.ResponseWriter, _ *http.Request) {
	v := struct {
		etcd.Versions
		// KVD is kvd's own version, and Level is the cluster compatibility level.
		KVD   string        `json:"kvd"`
		Level version.Level `json:"kvd_level"`
	}{etcd.Versions{Server: version.Etcd(), Cluster: version.Cluster(), Storage: version.Cluster()}, version.Version, s.cfg.Level()}
	w.Header().Set("Content-Type", "application/json")
	// Ignore both errors: marshaling this struct cannot fail, and the client may have disconnected.
	b, _ := json.Marshal(&v)
	_, _ = w.Write(b)
}
