package healthcmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// bundleSource is a reachable endpoint from which the support bundle collects data.
type bundleSource struct {
	endpoint string
	// dir is the directory in the bundle that holds this endpoint's files.
	dir string
	// client and self are nil if the endpoint has rejected the user or has not responded. Its HTTP
	// endpoints may still work.
	client *clientv3.Client
	self   *pb.StatusResponse
	// status is the member's view of the cluster, or nil.
	status *kvdpb.StatusResponse
}

func (s *bundleSource) member() uint64 { return s.self.GetHeader().GetMemberId() }

// collect gathers all data for the support bundle. The connections that it opens are closed when
// ctx is canceled.
func (b *bundle) collect(ctx context.Context) {
	sources := b.connectAll(ctx)
	var wg sync.WaitGroup
	for _, s := range sources {
		wg.Go(func() { b.collectMember(ctx, s) })
	}
	wg.Wait()
	sources = slices.DeleteFunc(sources, func(s *bundleSource) bool { return s.status == nil })
	if len(sources) == 0 {
		return
	}
	// Prefer a member that has a leader, and then the one that reaches the most voters.
	b.collectCluster(ctx, slices.MaxFunc(sources, func(x, y *bundleSource) int {
		return cmp.Or(cmp.Compare(min(x.status.LeaderMemberId, 1), min(y.status.LeaderMemberId, 1)), cmp.Compare(x.status.VotersUp, y.status.VotersUp))
	}))
}

// connectAll connects to each reachable member once. It prefers the addresses in --endpoints, which
// may be tunnels, to the members' advertised URLs.
func (b *bundle) connectAll(ctx context.Context) []*bundleSource {
	endpoints := slices.Compact(slices.Sorted(slices.Values(b.query.Config.Endpoints)))
	given := make([]*bundleSource, len(endpoints))
	var wg sync.WaitGroup
	for i, endpoint := range endpoints {
		wg.Go(func() {
			var err error
			if given[i], err = b.connect(ctx, endpoint); err != nil {
				b.add("endpoint "+b.redactText(endpoint), nil, err)
			}
		})
	}
	wg.Wait()
	var sources []*bundleSource
	byMember := map[uint64]*bundleSource{}
	for _, s := range given {
		if s != nil && (s.self == nil || byMember[s.member()] == nil) {
			sources, byMember[s.member()] = append(sources, s), s
		}
	}
	members := b.listMembers(ctx, sources)
	found := make([]*bundleSource, len(members))
	for i, m := range members {
		dir := fmt.Sprintf("members/%s-%x/", safeFileName(m.Name), m.ID)
		switch s := byMember[m.ID]; {
		case s != nil:
			s.dir = dir
		case !b.tenant:
			wg.Go(func() { found[i] = b.connectMember(ctx, m, dir) })
		}
	}
	wg.Wait()
	return append(sources, slices.DeleteFunc(found, func(s *bundleSource) bool { return s == nil })...)
}

// connect connects to one endpoint. It returns a nil source if the endpoint is unreachable. If the
// endpoint is reachable but its gRPC calls fail, connect returns both a source and the error.
func (b *bundle) connect(ctx context.Context, endpoint string) (*bundleSource, error) {
	config := b.query.Config
	config.Endpoints, config.Context, config.DialTimeout = []string{endpoint}, ctx, max(config.DialTimeout, b.query.Timeout)
	if err := cli.ReachEach(ctx, config, b.query.Timeout)[0]; err != nil {
		return nil, err
	}
	s := &bundleSource{endpoint: endpoint, dir: "endpoints/" + safeFileName(b.redactText(endpoint)) + "/"}
	client, err := clientv3.New(config)
	if err != nil {
		return s, err
	}
	context.AfterFunc(ctx, func() { _ = client.Close() })
	ctx, cancel := context.WithTimeout(ctx, b.query.Timeout)
	defer cancel()
	if s.self, err = pb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &pb.StatusRequest{}); err == nil {
		s.client = client
	}
	return s, err
}

// connectMember tries a member's advertised URLs, and returns nil if none leads to that member.
func (b *bundle) connectMember(ctx context.Context, m *pb.Member, dir string) *bundleSource {
	config := b.query.Config
	secure := slices.ContainsFunc(config.Endpoints, func(e string) bool { return cli.ParseEndpoint(e, config.TLS).TLS != nil })
	err := errors.New("the member has never started")
	for _, url := range m.ClientURLs {
		if secure && cli.ParseEndpoint(url, config.TLS).TLS == nil {
			err = fmt.Errorf("%s does not use TLS: add it to --endpoints to query it anyway", url)
			continue
		}
		var s *bundleSource
		switch s, err = b.connect(ctx, url); {
		case err != nil:
			err = fmt.Errorf("%s: %w", url, cli.ExplainError(err))
		case s.member() != m.ID:
			err = fmt.Errorf("%s leads to another member: add the member's address to --endpoints", url)
		default:
			s.dir = dir
			return s
		}
	}
	b.add(dir, nil, err)
	return nil
}

// listMembers stores and returns the member list of the first source that responds.
func (b *bundle) listMembers(ctx context.Context, sources []*bundleSource) []*pb.Member {
	var list *pb.MemberListResponse
	err := errors.New("no endpoint accepted the request")
	for _, s := range sources {
		if s.client != nil && err != nil {
			call, cancel := context.WithTimeout(ctx, b.query.Timeout)
			list, err = pb.NewClusterClient(s.client.ActiveConnection()).MemberList(call, &pb.MemberListRequest{})
			cancel()
		}
	}
	b.addMessage("members.json", list, err)
	return list.GetMembers()
}

func (b *bundle) collectMember(ctx context.Context, s *bundleSource) {
	if s.client != nil {
		b.addMessage(s.dir+"endpoint-status.json", s.self, nil)
		admin := kvdpb.NewShardAdminClient(s.client.ActiveConnection())
		s.status = addResponse(ctx, b, s.dir+"status.json", admin.Status, &kvdpb.StatusRequest{Busiest: bundleEntries})
	}
	if b.tenant {
		b.add("metrics, flags and profiles", nil, errors.New("they belong to the host cluster: save another bundle with no tenant selected"))
		return
	}
	b.collectHTTP(ctx, s)
}

// bundleEntries is the length of the bundle's lists of busy shards and slow requests.
const bundleEntries = 100

// collectCluster gathers the data that is the same on all members.
func (b *bundle) collectCluster(ctx context.Context, s *bundleSource) {
	b.addMessage("status.json", s.status, nil)
	var screen bytes.Buffer
	err := showStatus(&screen, s.status)
	b.add("status.txt", screen.Bytes(), err)

	admin := kvdpb.NewShardAdminClient(s.client.ActiveConnection())
	var wg sync.WaitGroup
	wg.Go(func() { addResponse(ctx, b, "versions.json", admin.Versions, &kvdpb.VersionsRequest{}) })
	wg.Go(func() {
		addResponse(reqctx.AcceptStale(ctx), b, "settings.json", admin.Settings, &kvdpb.SettingsRequest{})
	})
	wg.Go(func() { addResponse(ctx, b, "shards.json", admin.List, &kvdpb.ShardListRequest{}) })
	wg.Go(func() { addResponse(ctx, b, "limits.json", admin.Limits, &kvdpb.LimitsRequest{}) })
	wg.Go(func() { addResponse(ctx, b, "slow.json", admin.Requests, &kvdpb.RequestsRequest{Limit: bundleEntries}) })
	events := kvdpb.NewEventAdminClient(s.client.ActiveConnection())
	wg.Go(func() {
		addResponse(ctx, b, "events.json", events.List, &kvdpb.EventListRequest{Limit: eventlog.MaxListed})
	})
	if s.status.Tenant == "" {
		tenants := kvdpb.NewTenantAdminClient(s.client.ActiveConnection())
		wg.Go(func() { addResponse(ctx, b, "tenants.json", tenants.List, &kvdpb.TenantListRequest{}) })
	}
	wg.Wait()
}

// addResponse calls a method, and stores and returns the redacted response. It returns nil if the
// call fails.
func addResponse[Req any, Resp proto.Message](
	ctx context.Context, b *bundle, name string, call func(context.Context, Req, ...grpc.CallOption) (Resp, error), req Req,
) Resp {
	ctx, cancel := context.WithTimeout(ctx, b.query.Timeout)
	defer cancel()
	resp, err := call(ctx, req, grpc.MaxCallRecvMsgSize(maxBundleFile))
	b.addMessage(name, resp, err)
	return resp
}

// addMessage redacts a message in place and stores it as JSON.
func (b *bundle) addMessage(name string, m proto.Message, err error) {
	var text bytes.Buffer
	if err == nil {
		b.redactMessage(m.ProtoReflect())
		err = output.WriteJSON(&text, m)
	}
	b.add(name, text.Bytes(), err)
}

var unsafeInFileName = regexp.MustCompile(`[^\w.-]+`)

// safeFileName turns an untrusted name from a server into a single, safe path element.
func safeFileName(name string) string {
	return cmp.Or(strings.Trim(unsafeInFileName.ReplaceAllString(fmt.Sprintf("%.100s", name), "_"), "._"), "unnamed")
}

// maxBundleFile limits the size of one response, in bytes.
const maxBundleFile = 128 << 20

var errNoSuchEndpoint = errors.New("the member does not serve this HTTP endpoint")

// collectHTTP gathers what a member serves over HTTP. These endpoints need no user, so they work
// even if the login has failed.
func (b *bundle) collectHTTP(ctx context.Context, s *bundleSource) {
	client, base := httpClientFor(cli.ParseEndpoint(s.endpoint, b.query.Config.TLS))
	defer client.CloseIdleConnections()
	get := func(path string, extra time.Duration) ([]byte, error) {
		ctx, cancel := context.WithTimeout(ctx, b.query.Timeout+extra)
		defer cancel()
		return httpGet(ctx, client, base+path)
	}
	save := func(name, path string, extra time.Duration) {
		content, err := get(path, extra)
		b.add(s.dir+name, content, err)
	}
	save("version.json", "/version", 0)
	save("metrics.txt", "/metrics", 0)
	vars, err := get("/debug/vars", 0)
	var process struct{ Cmdline []string }
	if err == nil {
		err = json.Unmarshal(vars, &process)
	}
	b.add(s.dir+"flags.txt", []byte(strings.Join(b.redactCommandLine(process.Cmdline), "\n")+"\n"), err)

	// Profiles contain stack traces and counts, but none of the data in memory.
	goroutines, err := get("/debug/pprof/goroutine?debug=1", 0)
	if errors.Is(err, errNoSuchEndpoint) {
		b.add(s.dir+"profiles", nil, errors.New("the member runs without --enable-pprof"))
		return
	}
	b.add(s.dir+"goroutines.txt", goroutines, err)
	save("heap.pprof", "/debug/pprof/heap", 0)
	if b.profileSeconds > 0 {
		save("cpu.pprof", fmt.Sprint("/debug/pprof/profile?seconds=", b.profileSeconds), time.Duration(b.profileSeconds)*time.Second)
	}
}

// httpClientFor returns a client for a gRPC endpoint's port, and the port's URL.
func httpClientFor(t *cli.Endpoint) (client *http.Client, base string) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment}
	scheme, host := "http://", t.Address
	if t.TLS != nil {
		scheme, transport.TLSClientConfig = "https://", t.TLS.Clone()
		transport.TLSClientConfig.NextProtos = []string{"http/1.1"}
	}
	if t.Network == "unix" {
		host, transport.Proxy = "localhost", nil
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, t.Network, t.Address)
		}
	}
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &http.Client{Transport: transport, CheckRedirect: noRedirects}, scheme + host
}

func httpGet(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return nil, errNoSuchEndpoint
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("the member responded with %s", resp.Status)
	}
	return io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxBundleFile))
}
