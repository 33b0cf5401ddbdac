package steady

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/load"
)

// Deprecated: Use [Plan.Run], which starts the client load itself.
const (
	Prefix = load.Prefix
	Keys   = load.Keys
)

// Deprecated: Use [Plan.Run], which starts the client load itself.
type Load = load.Steady

// Deprecated: Use [Plan.Run], which starts the client load itself.
func Key(i int) string { return load.Key(i) }

// Deprecated: Use Plan.Run.
func Start(ctx context.Context, clients []*clientv3.Client, writers int) (*Load, error) {
	return load.StartSteady(ctx, clients, load.SteadyOptions{Writers: writers, Pairs: true, Lease: true})
}
