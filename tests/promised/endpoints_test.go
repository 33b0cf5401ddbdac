package promised

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// exercise sends one request of each common kind, because many metrics appear only after their
// first event.
func exercise(t *testing.T, member *cluster.Member) {
	t.Helper()
	client := testcluster.Dial(t, clientv3.Config{Endpoints: []string{member.ClientURL}})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	events := client.Watch(ctx, "k")
	lease, err := client.Grant(ctx, 60)
	require.NoError(t, err)
	put, err := client.Put(ctx, "k", "v", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	require.Len(t, (<-events).Events, 1)
	_, err = client.Get(ctx, "k")
	require.NoError(t, err)
	_, err = client.Txn(ctx).If(clientv3.Compare(clientv3.Version("k"), "=", 1)).Then(clientv3.OpDelete("k")).Commit()
	require.NoError(t, err)
	_, err = client.Compact(ctx, put.Header.Revision)
	require.NoError(t, err)
	_, err = client.Revoke(ctx, lease.ID)
	require.NoError(t, err)
}

// metricsOf returns a member's metrics, each as "name type(label,label)".
func metricsOf(t *testing.T, member *cluster.Member) []string {
	t.Helper()
	families, err := member.Metrics(t.Context())
	require.NoError(t, err)
	var all []string
	for _, name := range slices.Sorted(maps.Keys(families)) {
		if strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "process_") {
			continue // these come from the Prometheus library
		}
		labels := map[string]bool{}
		for _, metric := range families[name].Metric {
			for _, label := range metric.Label {
				labels[label.GetName()] = true
			}
		}
		all = append(all, name+" "+strings.ToLower(families[name].GetType().String())+"("+strings.Join(slices.Sorted(maps.Keys(labels)), ",")+")")
	}
	return all
}

// hasMetric reports whether all contains the metric, with at least the same labels.
func hasMetric(all []string, metric string) bool {
	name, labels, _ := strings.Cut(strings.TrimSuffix(metric, ")"), "(")
	return slices.ContainsFunc(all, func(other string) bool {
		now, more, _ := strings.Cut(strings.TrimSuffix(other, ")"), "(")
		return now == name && !slices.ContainsFunc(strings.Split(labels, ","), func(label string) bool {
			return !slices.Contains(strings.Split(more, ","), label) && label != ""
		})
	})
}

// routesToTry returns candidate routes, with GET and POST for each path. It takes the paths from
// string literals in kvd's and etcd's source, so not all of them are served.
func routesToTry(t *testing.T) []string {
	t.Helper()
	found := map[string]bool{}
	literal := regexp.MustCompile(`"(/[a-z][a-z0-9/_-]*)"`)
	etcd := golist(t, "-f", "{{.Dir}}", "go.etcd.io/etcd/api/v3/etcdserverpb/gw", "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb/gw",
		"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb/gw")
	own := []string{filepath.Join(top, "api"), filepath.Join(top, "feature")}
	for _, dir := range append(etcd, own...) {
		require.NoError(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := os.ReadFile(path)
			for _, match := range literal.FindAllSubmatch(source, -1) {
				found[string(match[1])] = true
			}
			return err
		}))
	}
	for _, path := range []string{"/livez", "/livez/serializable_read", "/readyz", "/readyz/data_corruption", "/readyz/serializable_read",
		"/readyz/linearizable_read", "/readyz/non_learner"} { // not literals in the source
		found[path] = true
	}
	methods := kvdpb.File_kvdpb_admin_proto.Services().ByName("ShardAdmin").Methods()
	for i := range methods.Len() {
		found["/v3/shardadmin/"+strings.ToLower(string(methods.Get(i).Name()))] = true
	}
	var all []string
	for _, path := range slices.Sorted(maps.Keys(found)) {
		all = append(all, "GET "+path, "POST "+path)
	}
	return all
}

// served reports whether a member serves a route. A POST has an invalid JSON body, so that it
// changes nothing.
func served(t *testing.T, member *cluster.Member, route string) bool {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	body := ""
	if method == http.MethodPost {
		body = "{"
	}
	request, err := http.NewRequestWithContext(ctx, method, member.ClientURL+path+"?seconds=1", strings.NewReader(body))
	require.NoError(t, err)
	response, err := http.DefaultTransport.RoundTrip(request)
	if errors.Is(err, context.DeadlineExceeded) {
		return true // a streaming endpoint that stays open
	}
	require.NoError(t, err, route)
	defer response.Body.Close()
	return response.StatusCode != http.StatusNotFound && response.StatusCode != http.StatusMethodNotAllowed && response.StatusCode != http.StatusNotImplemented
}

func golist(t *testing.T, args ...string) []string {
	t.Helper()
	list := exec.Command("go", append([]string{"list"}, args...)...)
	list.Dir, list.Stderr = top, os.Stderr
	out, err := list.Output()
	require.NoError(t, err)
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}
