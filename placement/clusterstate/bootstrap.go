package clusterstate

import (
	"bytes"
	"cmp"
	"crypto/sha1"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxReplicas is the number of replicas of an initial shard, if the cluster has enough members.
const maxReplicas = 3

// Cluster describes a new cluster as defined by etcd's flags. It is the same on every member that
// has the same flags.
type Cluster struct {
	ID uint64
	// Members is sorted by id.
	Members []*kvdpb.Member
	// Init is the bootstrap entry, the first entry in the placement group's raft log.
	Init *kvdpb.PlacementInit
}

// Bootstrap computes the cluster ID, the member IDs and the first log entry from the value of
// --initial-cluster, the cluster token and optional initial split keys. The IDs are the same as in
// etcd: a member ID is derived from the peer URLs and the token, and the cluster ID from the member
// IDs.
func Bootstrap(initialCluster, token string, splitKeys [][]byte) (*Cluster, error) {
	urls, err := types.NewURLsMap(initialCluster)
	if err != nil {
		return nil, fmt.Errorf("initial cluster %q: %w", initialCluster, err)
	}
	if len(urls) == 0 {
		return nil, errors.New("initial cluster lists no members")
	}
	c := &Cluster{}
	byURL := map[string]string{}
	for name, peers := range urls {
		for _, u := range peers.StringSlice() {
			if other, ok := byURL[u]; ok {
				return nil, fmt.Errorf("initial cluster gives the peer URL %s to both %s and %s", u, min(other, name), max(other, name))
			}
			byURL[u] = name
		}
		c.Members = append(c.Members, &kvdpb.Member{Id: MemberID(peers.StringSlice(), token), Name: name, PeerUrls: peers.StringSlice()})
	}
	slices.SortFunc(c.Members, func(a, b *kvdpb.Member) int {
		return cmp.Or(cmp.Compare(a.Id, b.Id), strings.Compare(a.Name, b.Name))
	})
	ids := make([]byte, 0, 8*len(c.Members))
	for i, m := range c.Members {
		if m.Id == 0 || (i > 0 && m.Id == c.Members[i-1].Id) {
			return nil, fmt.Errorf("member %q does not get a unique ID: change a peer URL or the cluster token", m.Name)
		}
		m.Replica = uint64(i) + 1
		m.Votes = i < MaxVoters
		ids = binary.BigEndian.AppendUint64(ids, m.Id)
	}
	if c.ID = hashID(ids); c.ID == 0 {
		return nil, errors.New("the cluster id is zero: change the cluster token")
	}
	c.Init = &kvdpb.PlacementInit{ClusterId: c.ID, Members: c.Members}
	if c.Init.Shards, err = FirstShards(c.Members, splitKeys); err != nil {
		return nil, err
	}
	return c, checkInit(c.Init)
}

// MemberID computes a member ID as etcd does, by hashing the sorted peer URLs and the token.
func MemberID(peerURLs []string, token string) uint64 {
	sorted := slices.Sorted(slices.Values(peerURLs))
	return hashID([]byte(strings.Join(sorted, "") + token))
}

// hashID returns the first eight bytes of the SHA-1 hash of b, which is how etcd derives IDs.
func hashID(b []byte) uint64 {
	sum := sha1.Sum(b)
	return binary.BigEndian.Uint64(sum[:8])
}

// FirstShards returns the initial shards, split at the given user keys. Replicas are assigned
// round-robin to the first MaxVoters members.
func FirstShards(members []*kvdpb.Member, splitKeys [][]byte) ([]*kvdpb.Descriptor, error) {
	keys := slices.Clone(splitKeys)
	slices.SortFunc(keys, bytes.Compare)
	starts := [][]byte{keyspace.Min()}
	for i, k := range keys {
		if len(k) == 0 {
			return nil, errors.New("a split key is empty")
		}
		if i > 0 && bytes.Equal(k, keys[i-1]) {
			return nil, fmt.Errorf("the split key %q is listed twice", k)
		}
		starts = append(starts, keyspace.User(k))
	}
	voters := members[:min(len(members), MaxVoters)]
	var shards []*kvdpb.Descriptor
	for i, start := range starts {
		d := &kvdpb.Descriptor{Shard: FirstShard + uint64(i), Start: start, End: keyspace.Max(), Generation: 1}
		if i+1 < len(starts) {
			d.End = bytes.Clone(starts[i+1])
		}
		for j := range min(len(voters), maxReplicas) {
			m := voters[(i+j)%len(voters)]
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: m.Id, Replica: uint64(j) + 1})
			d.Initial = append(d.Initial, &kvdpb.Replica{Member: m.Id, Replica: uint64(j) + 1})
		}
		shards = append(shards, d)
	}
	return shards, nil
}

// Member returns the member with the given name, or nil.
func (c *Cluster) Member(name string) *kvdpb.Member {
	i := slices.IndexFunc(c.Members, func(m *kvdpb.Member) bool { return m.Name == name })
	if i < 0 {
		return nil
	}
	return c.Members[i]
}

// Voters maps the replica IDs of the placement group's initial voters to their member IDs, for
// bootstrapping raft. The remaining members join later with non-voting replicas.
func (c *Cluster) Voters() map[uint64]uint64 {
	voters := map[uint64]uint64{}
	for _, m := range c.Members[:min(len(c.Members), MaxVoters)] {
		voters[m.Replica] = m.Id
	}
	return voters
}

// TenantMemberURL returns the peer URL of a tenant's member. Tools expect each member to have a
// unique peer URL. This URL cannot be dialed, because tenant members communicate through their
// hosts.
func TenantMemberURL(t *kvdpb.Tenant, member uint64) string {
	return fmt.Sprintf("http://seat-%d.invalid:2380", member-t.ClusterId)
}

// TenantBootstrap is like Bootstrap, for a tenant. It uses the tenant's record and the initial
// split keys.
func TenantBootstrap(t *kvdpb.Tenant, splitKeys [][]byte) (*Cluster, error) {
	c := &Cluster{ID: t.ClusterId}
	for replica := uint64(1); replica <= uint64(t.Founders); replica++ {
		id := t.ClusterId + replica
		c.Members = append(c.Members, &kvdpb.Member{Id: id, PeerUrls: []string{TenantMemberURL(t, id)}, Replica: replica, Votes: true})
	}
	shards, err := FirstShards(c.Members, splitKeys)
	if err != nil {
		return nil, err
	}
	c.Init = &kvdpb.PlacementInit{ClusterId: c.ID, Members: c.Members, Shards: shards, Level: t.Level}
	return c, checkInit(c.Init)
}
