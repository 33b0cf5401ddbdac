package cluster

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// resolvedTimeout limits the serializable read in ResolvedRevision, in case the local replicas
// cannot serve that read.
const resolvedTimeout = time.Second

// transactions provides the operations that replicas need for cross-shard transactions.
type transactions struct {
	*router.Router
	crossshard.Member
}

// HasQuorum implements crossshard.Member.
func (c *Cluster) HasQuorum(id uint64) bool {
	return crossshard.HasQuorum(c.Placement.Map().ByID(id), c.Alive)
}

// Ledger implements crossshard.Member.
func (c *Cluster) Ledger() *crossshard.Ledger { return &c.ledger }

// ResolvedRevision implements crossshard.Member. It returns the revision up to which the local
// replicas have all writes, which it finds with a serializable read of all keys. It returns 0 if
// the read fails. It also returns 0 if the cluster has a sequencer, because the read may then have
// been served by other members' replicas.
func (c *Cluster) ResolvedRevision(ctx context.Context) int64 {
	ctx, cancel := context.WithTimeout(ctx, resolvedTimeout)
	defer cancel()
	resp, err := c.Router.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Serializable: true, CountOnly: true})
	if err != nil || c.Placement.SequencerMember() != 0 {
		return 0
	}
	return resp.Header.Revision
}
