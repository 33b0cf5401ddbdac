package adopt

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"log"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/adopt/plan"
)

// The routes of the peer port. A change of the report's meaning needs new paths.
const (
	reportPath   = "/kvd/adoption/v2/report"
	snapshotPath = "/kvd/adoption/v2/snapshot"
)

// callerHeader holds the plan.Member that asks for a report, as JSON.
const callerHeader = "Kvd-Caller"

// idleTimeout closes connections that send no request.
const idleTimeout = 30 * time.Second

// servePeers serves the member's report and snapshot file on the peer port. The report is nil if
// the member's data directory is empty. called learns which members ask for the report.
func servePeers(cfg *config.Config, report func() *plan.Report, snapshot string, called func(plan.Member)) (stop func(), err error) {
	opened, err := cfg.ListenPeers()
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+reportPath, func(w http.ResponseWriter, r *http.Request) {
		if report() == nil {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		var caller plan.Member
		if json.Unmarshal([]byte(r.Header.Get(callerHeader)), &caller) == nil {
			called(caller)
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(report()) // the peer asks again
	})
	mux.HandleFunc("GET "+snapshotPath, func(w http.ResponseWriter, r *http.Request) {
		if state := report(); state == nil || state.Plan == nil {
			http.NotFound(w, r)
			return
		}
		http.ServeFile(w, r, snapshot)
	})
	var listeners []net.Listener
	for _, l := range opened {
		listeners = append(listeners, l.Listener)
	}
	return serve(mux, listeners), nil
}

// serveProbes reports on the metrics ports that the member is alive and not ready.
func serveProbes(cfg *config.Config) (stop func(), err error) {
	var secure *tls.Config
	if config.Secure(cfg.ListenMetricsURLs) {
		if secure, err = cfg.ClientServerTLS(); err != nil {
			return nil, err
		}
		secure.NextProtos = []string{"http/1.1"}
	}
	opened, err := cfg.ListenMetrics()
	if err != nil {
		return nil, err
	}
	var listeners []net.Listener
	for _, l := range opened {
		if l.Secure() {
			l.Listener = tls.NewListener(l.Listener, secure)
		}
		listeners = append(listeners, l.Listener)
	}
	return serve(probes(), listeners), nil
}

func probes() http.Handler {
	const reason = "the member is adopting etcd's data directory"
	mux := http.NewServeMux()
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) { http.Error(w, reason, http.StatusServiceUnavailable) })
	mux.HandleFunc("/health", func(w http.ResponseWriter, r *http.Request) {
		// Manifests for etcd 3.5 use the serializable check as their liveness probe.
		if r.URL.Query().Get("serializable") == "true" {
			_, _ = io.WriteString(w, `{"health":"true","reason":""}`)
			return
		}
		http.Error(w, `{"health":"false","reason":"`+reason+`"}`, http.StatusServiceUnavailable)
	})
	return mux
}

// serve serves HTTP until stop is called. The ports are free once stop returns.
func serve(handler http.Handler, listeners []net.Listener) (stop func()) {
	// Members that run etcd or kvd also connect, with their own protocols. Do not log that.
	server := &http.Server{Handler: handler, ReadHeaderTimeout: idleTimeout, IdleTimeout: idleTimeout, ErrorLog: log.New(io.Discard, "", 0)}
	var wg sync.WaitGroup
	for _, l := range listeners {
		wg.Go(func() { _ = server.Serve(l) }) // the peers log that this member is unreachable
	}
	return func() {
		_ = server.Close() // nothing is buffered
		wg.Wait()
	}
}
