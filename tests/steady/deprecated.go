package steady

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/load"
)

// Deprecated: The load is part of Plan.
const (
	Prefix = load.Prefix
	Keys   = load.Keys
)

// Deprecated: The load is part of Plan.
type Load = load.Steady

// Deprecated: The load is part of Plan.
func Key(i int) string { return load.Key(i) }

// Deprecated: Use Plan.Run.
func Start(ctx context.Context, clients []*clientv3.Client, writers int) (*Load, error) {
	return load.StartSteady(ctx, clients, load.SteadyOptions{Writers: writers, Pairs: true, Lease: true})
}
