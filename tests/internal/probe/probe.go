package probe

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
)

// Until calls cond, with a pause of interval between calls, until cond returns nil. If ctx ends
// first, Until returns cond's last error from before ctx ended, which is more informative than a
// context error.
func Until(ctx context.Context, interval time.Duration, cond func(context.Context) error) error {
	var last error
	for {
		err := cond(ctx)
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if !timeutil.Sleep(ctx, interval) {
			return last
		}
	}
}

// SameHashes checks that the members at urls have the same hash at a revision. Revision 0 means the
// current revision of the first member.
func SameHashes(ctx context.Context, cli *clientv3.Client, urls []string, revision int64) error {
	byHash := map[uint32][]string{}
	for _, url := range urls {
		resp, err := cli.HashKV(ctx, url, revision)
		if err != nil {
			return fmt.Errorf("hash of %s at revision %d: %w", url, revision, err)
		}
		revision = cmp.Or(revision, resp.Header.Revision)
		byHash[resp.Hash] = append(byHash[resp.Hash], url)
	}
	if len(byHash) > 1 {
		return fmt.Errorf("members have different hashes at revision %d: %v", revision, byHash)
	}
	return nil
}

// Metric returns the sum of a counter or gauge over all its labels and the given members. It fails
// if a member does not export the metric.
func Metric(ctx context.Context, name string, members ...*cluster.Member) (sum float64, err error) {
	for _, m := range members {
		all, err := m.Metrics(ctx)
		if err != nil {
			return 0, err
		}
		if all[name] == nil {
			return 0, fmt.Errorf("member %s has no metric %s", m.Name, name)
		}
		for _, series := range all[name].Metric {
			sum += series.GetCounter().GetValue() + series.GetGauge().GetValue()
		}
	}
	return sum, nil
}

// Settled checks that every shard has an owner, the given number of voting replicas, and no
// operation in progress.
func Settled(shards []cluster.Shard, replicas int) error {
	for _, s := range shards {
		if !s.Whole(replicas) {
			return fmt.Errorf("shard %+v has not settled on %d replicas", s, replicas)
		}
	}
	return nil
}

// Get requests a URL and returns the response's status code and body.
func Get(ctx context.Context, client *http.Client, url string) (code int, body string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, "", err
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text), err
}

// CollectGarbage runs the garbage collector of a member that has --enable-pprof.
func CollectGarbage(ctx context.Context, m *cluster.Member) error {
	code, _, err := Get(ctx, http.DefaultClient, m.ClientURL+"/debug/pprof/heap?gc=1")
	if err == nil && code != http.StatusOK {
		return fmt.Errorf("heap profile of %s: status %d", m.Name, code)
	}
	return err
}
