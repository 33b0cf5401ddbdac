package joining

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// LocalList returns the member list of the process at the peer URLs, which needs no quorum.
func LocalList(ctx context.Context, cfg *config.Config, urls []string) (*kvdpb.MembershipResponse, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	return describeAny(ctx, urls, clientTLS, requestTimeout, true)
}

// Responds reports whether a member of this member's cluster responds at one of the peer URLs.
// Another member that has taken over the address does not count.
func (id *Identity) Responds(ctx context.Context, cfg *config.Config, member uint64, urls []string) (bool, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var responds atomic.Bool
	var wg sync.WaitGroup
	for _, url := range urls {
		wg.Go(func() {
			err := peer.Probe(ctx, url, clientTLS, id.Cluster, id.Member, member)
			refused, _ := errors.AsType[*peer.RefusedError](err)
			if err == nil || refused != nil && refused.Member == member && !refused.ClusterMismatch() {
				responds.Store(true)
			}
		})
	}
	wg.Wait()
	return responds.Load(), nil
}
