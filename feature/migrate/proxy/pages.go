package proxy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httputil"
	"path"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"go.uber.org/zap"
)

// Report is the JSON form of the endpoint /proxy.
type Report struct {
	// Side is the cluster that requests go to: "from" or "to".
	Side string `json:"side"`
	// Paused is true while the proxy holds back requests for a cutover. PausedSince is the time
	// when the pause began.
	Paused      bool       `json:"paused"`
	PausedSince *time.Time `json:"pausedSince,omitempty"`
	Since       time.Time  `json:"since"`
	// Requests counts the requests that were forwarded to each cluster ("from" and "to") since the
	// proxy started.
	Requests map[string]int64 `json:"requests"`
	Clients  []Client         `json:"clients"`
}

// Report returns where requests go and which clients still use the proxy.
func (p *Proxy) Report() Report {
	now := p.routing.Load()
	r := Report{Side: now.side.name, Paused: now.paused, Since: p.began.UTC(),
		Requests: map[string]int64{"from": p.from.requests.Load()}, Clients: p.clients.list()}
	if p.to != nil {
		r.Requests["to"] = p.to.requests.Load()
	}
	if now.paused {
		since := time.Unix(0, p.pausedSince.Load()).UTC()
		r.PausedSince = &since
	}
	return r
}

// page serves the proxy's own HTTP endpoints and etcd's JSON API, and forwards other HTTP requests
// to the active cluster.
func (p *Proxy) page(w http.ResponseWriter, r *http.Request) {
	if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		p.calls.ServeHTTP(w, r) // gRPC from a client that also offered HTTP/1.1
		return
	}
	switch r.URL.Path {
	case "/proxy", "/proxy/metrics":
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "only GET is allowed here", http.StatusMethodNotAllowed)
			return
		}
		p.OwnPages(w, r)
		return
	}
	if etcdJSON.MatchString(r.URL.Path) && r.Method != http.MethodOptions {
		p.serveJSON(w, r)
		return
	}
	now := p.routing.Load()
	if strings.HasPrefix(r.URL.Path, "/v3") {
		var err error
		if now, err = p.confirm(r.Context()); err != nil {
			http.Error(w, "kvd proxy: "+err.Error(), http.StatusServiceUnavailable)
			return
		}
	}
	to := now.side.pageURL()
	now.side.requests.Add(1)
	(&httputil.ReverseProxy{
		Rewrite: func(request *httputil.ProxyRequest) {
			request.SetURL(to)
			request.SetXForwarded()
			hideCertificateUser(request.Out)
		},
		Transport: now.side.web, FlushInterval: -1, ErrorLog: zap.NewStdLog(p.log),
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			now.side.page.Add(1) // the next request tries another member
			http.Error(w, "kvd proxy: "+err.Error(), http.StatusBadGateway)
		},
	}).ServeHTTP(w, r)
}

// hideCertificateUser keeps a request without a token from acting as the user of the proxy's
// certificate. The JSON gateway never uses that user. Other endpoints, such as /config/local/log,
// do unless the request has a token, so it gets an invalid one.
func hideCertificateUser(r *http.Request) {
	if r.Header.Get("Authorization") == "" && !strings.HasPrefix(path.Clean(r.URL.Path), "/v3") {
		r.Header.Set("Authorization", "anonymous")
	}
}

// OwnPages serves /proxy, as text or JSON, and /proxy/metrics.
func (p *Proxy) OwnPages(w http.ResponseWriter, r *http.Request) {
	report := p.Report()
	switch {
	case strings.HasSuffix(r.URL.Path, "/metrics"):
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		p.writeMetrics(w, &report)
	case r.URL.Query().Get("format") == "json" || strings.Contains(r.Header.Get("Accept"), "application/json"):
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(report) // the client has disconnected
	default:
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		p.writeText(w, &report)
	}
}

func (p *Proxy) writeText(w http.ResponseWriter, r *Report) {
	switch {
	case r.Paused:
		fmt.Fprintf(w, "Requests have been waiting for the cutover for %v.\n", time.Since(*r.PausedSince).Round(time.Millisecond))
	case r.Side == "from":
		fmt.Fprintln(w, "Requests go to the source cluster (--from).")
	default:
		fmt.Fprintln(w, "Requests go to the destination cluster (--to).")
	}
	fmt.Fprintf(w, "%d clients have used this proxy since %s.\n\n", len(r.Clients), r.Since.Format(time.RFC3339))
	table := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(table, "HOST\tNAME\tCLIENT\tLAST SEEN\tREQUESTS\tRUNNING\tWATCHES")
	for _, c := range r.Clients {
		fmt.Fprintf(table, "%s\t%s\t%s\t%v ago\t%d\t%d\t%d\n",
			c.Host, printable(c.Name), printable(c.Agent), time.Since(c.Last).Round(time.Second), c.Requests, c.Running, c.Watches)
	}
	_ = table.Flush() // the client has disconnected
}

// printable sanitizes client-supplied text for a table column.
func printable(text string) string {
	if text == "" {
		return "-"
	}
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}

func (p *Proxy) writeMetrics(w http.ResponseWriter, r *Report) {
	number := func(yes bool) int {
		if yes {
			return 1
		}
		return 0
	}
	recent := 0
	for _, c := range r.Clients {
		if time.Since(c.Last) < 5*time.Minute {
			recent++
		}
	}
	fmt.Fprintf(w, `# HELP kvd_proxy_paused Whether requests are waiting for the cutover.
# TYPE kvd_proxy_paused gauge
kvd_proxy_paused %d
# HELP kvd_proxy_moved Whether requests go to the destination cluster.
# TYPE kvd_proxy_moved gauge
kvd_proxy_moved %d
# HELP kvd_proxy_clients Clients that used the proxy within the last five minutes.
# TYPE kvd_proxy_clients gauge
kvd_proxy_clients %d
# HELP kvd_proxy_requests_total Requests and streams that were forwarded, by target cluster.
# TYPE kvd_proxy_requests_total counter
`, number(r.Paused), number(r.Side == "to"), recent)
	for _, side := range []string{"from", "to"} {
		fmt.Fprintf(w, "kvd_proxy_requests_total{side=%q} %d\n", side, r.Requests[side])
	}
}
