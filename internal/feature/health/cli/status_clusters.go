package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/cli/exitcode"
)

// OneCluster returns an error if the endpoints belong to different clusters. It ignores endpoints
// that do not respond within a second.
func (a *StatusQuery) OneCluster(ctx context.Context) error {
	if len(a.Config.Endpoints) < 2 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, min(a.Timeout, otherMembersTimeout))
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	clusters := map[uint64][]string{}
	for _, endpoint := range a.Config.Endpoints {
		wg.Go(func() {
			said, err := askOne(ctx, a.Config, endpoint, func(ctx context.Context, conn *grpc.ClientConn) (*etcdserverpb.StatusResponse, error) {
				return etcdserverpb.NewMaintenanceClient(conn).Status(ctx, &etcdserverpb.StatusRequest{})
			})
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			id := said.Header.GetClusterId()
			clusters[id] = append(clusters[id], endpoint)
		})
	}
	wg.Wait()
	if len(clusters) < 2 {
		return nil
	}
	var text strings.Builder
	fmt.Fprintf(&text, "the endpoints belong to %d different clusters; query one cluster at a time:", len(clusters))
	for _, id := range slices.Sorted(maps.Keys(clusters)) {
		slices.Sort(clusters[id])
		fmt.Fprintf(&text, "\n  cluster %x: --endpoints %s", id, strings.Join(clusters[id], ","))
	}
	return exitcode.Wrap(cobrautl.ExitBadConnection, fmt.Errorf("%s", text.String()))
}
