package api

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/lease"
)

// delayedLease is a lease of 6 seconds. Each renewal takes effect at once, but returns late.
type delayedLease struct {
	noLeases
	end    time.Time
	delays []time.Duration
}

func (l *delayedLease) KeepAlive(_ context.Context, id int64) (lease.Info, error) {
	if time.Now().After(l.end) {
		return lease.Info{}, rpctypes.ErrGRPCLeaseNotFound
	}
	l.end = time.Now().Add(6 * time.Second)
	time.Sleep(l.delays[0])
	l.delays = l.delays[1:]
	return lease.Info{ID: id, TTL: 6}, nil
}

// fixedIDs is a cluster that can fill in response headers.
type fixedIDs struct{ Cluster }

func (fixedIDs) ClusterID() uint64 { return 1 }
func (fixedIDs) Term() uint64      { return 1 }

func TestSlowKeepAliveIsRepeatedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		delays []time.Duration
		ttl    int64
		left   time.Duration
	}{
		"quick":       {[]time.Duration{time.Second}, 6, 5 * time.Second},
		"slow":        {[]time.Duration{5 * time.Second, 0}, 6, 6 * time.Second},
		"always slow": {[]time.Duration{3 * time.Second, 3 * time.Second}, 6, 3 * time.Second},
		"expired":     {[]time.Duration{8 * time.Second}, 0, -2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := &delayedLease{end: time.Now(), delays: c.delays}
			s := &leaseServer{headers: headers{cluster: fixedIDs{}, returned: new(atomic.Int64)}, leases: l}
			resp, err := s.keepAlive(t.Context(), 7)
			require.NoError(t, err, name)
			require.Equal(t, c.ttl, resp.TTL, name)
			require.Equal(t, c.left, time.Until(l.end), name)
		})
	}
}
