package etcdfile

import (
	"context"
	"encoding/json"
	"strconv"
)

// Membership is the cluster as a database records it. Up to etcd 3.5, the members in the database
// can be outdated.
type Membership struct {
	Members []Member
	// Removed holds the IDs of former members.
	Removed []uint64
	// ClusterVersion is empty if the cluster has not decided its version yet.
	ClusterVersion string
}

// maxMembership limits the total size of the rows about members in bytes, because they are held in
// memory.
const maxMembership = 16 << 20

// Membership reads the members and the cluster version. A restore does not need them.
func (r *Reader) Membership(ctx context.Context) (*Membership, error) {
	m, size := &Membership{}, 0
	for _, b := range []struct {
		name string
		add  func(key, value []byte) error
	}{{BucketMembers, m.addMember}, {BucketMembersRemoved, m.addRemoved}, {BucketCluster, m.addVersion}} {
		err := r.bucket(ctx, b.name, func(key, value []byte) error {
			if size += len(key) + len(value); size > maxMembership {
				return corruptf("more than %d bytes of members", maxMembership)
			}
			return b.add(key, value)
		})
		if err != nil {
			return nil, err
		}
	}
	return m, nil
}

func (m *Membership) addMember(key, value []byte) error {
	var member Member
	if err := json.Unmarshal(value, &member); err != nil {
		return corruptf("member %q: %v", short(key), err)
	}
	m.Members = append(m.Members, member)
	return nil
}

func (m *Membership) addRemoved(key, _ []byte) error {
	id, err := strconv.ParseUint(string(key), 16, 64)
	if err != nil {
		return corruptf("removed member %q", short(key))
	}
	m.Removed = append(m.Removed, id)
	return nil
}

func (m *Membership) addVersion(key, value []byte) error {
	if string(key) == clusterVersionKey {
		m.ClusterVersion = string(value)
	}
	return nil
}
