package etcdfile

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strconv"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Contents holds everything in a snapshot except keys and leases.
type Contents struct {
	// CompactRevision is the lowest revision that can be read; 0 if there was no
	// compaction.
	CompactRevision int64
	// ConsistentIndex and Term are the Raft log position at which the snapshot was taken.
	ConsistentIndex, Term uint64
	Members               []Member
	// ClusterVersion is normally empty, which records a version that etcd 3.4 to 3.7 accept.
	ClusterVersion string
	Alarms         []*etcdserverpb.AlarmMember
	Auth           Auth
}

// Member is a member of the saved cluster. A restore replaces the members with new ones.
type Member struct {
	ID         uint64   `json:"id"`
	PeerURLs   []string `json:"peerURLs"`
	IsLearner  bool     `json:"isLearner,omitempty"`
	Name       string   `json:"name,omitempty"`
	ClientURLs []string `json:"clientURLs,omitempty"`
}

// Auth is the state of users and roles.
type Auth struct {
	Enabled  bool
	Revision uint64
	Users    []*authpb.User
	Roles    []*authpb.Role
}

// maxTTL is the largest TTL that etcd grants, in seconds. Earlier releases of kvd could import a
// larger one, which has the same effect, so it is lowered instead of rejected.
const maxTTL = 9_000_000_000

// maxAuth limits the total size of a snapshot's users and roles in bytes, because they are held in
// memory.
const maxAuth = 256 << 20

// Contents reads everything but keys, leases and members.
func (r *Reader) Contents(ctx context.Context) (*Contents, error) {
	if !r.has(BucketKey) || !r.has(BucketMeta) {
		return nil, fmt.Errorf("%w: it has no buckets %q and %q", ErrNotSnapshot, BucketKey, BucketMeta)
	}
	c := &Contents{}
	if err := r.readMeta(ctx, c); err != nil {
		return nil, err
	}
	if err := r.readAuth(ctx, &c.Auth); err != nil {
		return nil, err
	}
	err := r.bucket(ctx, BucketAlarm, func(key, _ []byte) error {
		a := &etcdserverpb.AlarmMember{}
		if err := proto.Unmarshal(key, a); err != nil {
			return corruptf("alarm: %v", err)
		}
		if len(c.Alarms) > 1<<16 {
			return corruptf("more than %d alarms", len(c.Alarms))
		}
		c.Alarms = append(c.Alarms, a)
		return nil
	})
	return c, err
}

func (r *Reader) readMeta(ctx context.Context, c *Contents) error {
	compacted := func(value []byte) error {
		rev, err := ParseRevision(value)
		if err == nil {
			// A scheduled compaction counts as done, because a server finishes it on opening the
			// file.
			c.CompactRevision = max(c.CompactRevision, rev.Main)
		}
		return err
	}
	return r.bucket(ctx, BucketMeta, func(key, value []byte) error {
		switch string(key) {
		case metaScheduledCompact, metaFinishedCompact:
			return compacted(value)
		case metaConsistentIndex:
			return parseNumber(value, &c.ConsistentIndex)
		case metaTerm:
			return parseNumber(value, &c.Term)
		case metaStorageVersion:
			return checkVersion(string(value))
		}
		return nil
	})
}

func parseNumber(b []byte, n *uint64) error {
	if len(b) != 8 {
		return corruptf("number of %d bytes", len(b))
	}
	*n = binary.BigEndian.Uint64(b)
	return nil
}

// checkVersion rejects storage versions that this release cannot read, such as a newer etcd's.
func checkVersion(v string) error {
	var major, minor int
	if _, err := fmt.Sscanf(v, "%d.%d", &major, &minor); err != nil {
		return corruptf("storage version %q", v)
	}
	var knownMajor, knownMinor int
	if _, err := fmt.Sscanf(StorageVersion, "%d.%d", &knownMajor, &knownMinor); err != nil {
		return err
	}
	if major != knownMajor || minor > knownMinor {
		return fmt.Errorf("the snapshot has storage version %s; this kvd reads up to %s", v, StorageVersion)
	}
	return nil
}

func (r *Reader) readAuth(ctx context.Context, a *Auth) error {
	size := 0
	keep := func(value []byte) error {
		if size += len(value); size > maxAuth {
			return corruptf("more than %d bytes of users and roles", maxAuth)
		}
		return nil
	}
	err := r.bucket(ctx, BucketAuth, func(key, value []byte) error {
		switch string(key) {
		case authEnabledKey:
			a.Enabled = bytes.Equal(value, []byte{1})
		case authRevisionKey:
			return parseNumber(value, &a.Revision)
		}
		return nil
	})
	if err != nil {
		return err
	}
	err = r.bucket(ctx, BucketAuthUsers, func(key, value []byte) error {
		u := &authpb.User{}
		if err := proto.Unmarshal(value, u); err != nil || !bytes.Equal(u.Name, key) {
			return corruptf("user %q: %v (if one of its roles has a name that is not valid UTF-8, delete that role in etcd)", short(key), err)
		}
		a.Users = append(a.Users, u)
		return keep(value)
	})
	if err != nil {
		return err
	}
	return r.bucket(ctx, BucketAuthRoles, func(key, value []byte) error {
		role := &authpb.Role{}
		if err := proto.Unmarshal(value, role); err != nil || !bytes.Equal(role.Name, key) {
			return corruptf("role %q: %v", short(key), err)
		}
		a.Roles = append(a.Roles, role)
		return keep(value)
	})
}

// Leases calls fn with every lease in the order of ids, negative ones last.
func (r *Reader) Leases(ctx context.Context, fn func(Lease) error) error {
	return r.bucket(ctx, BucketLease, func(key, value []byte) error {
		l, err := parseLease(value)
		if err != nil {
			return err
		}
		if len(key) != 8 || int64(binary.BigEndian.Uint64(key)) != l.ID || l.ID == 0 || l.TTL < 0 || l.Remaining < 0 {
			return corruptf("lease %x of %d s", short(key), l.TTL)
		}
		l.TTL = min(l.TTL, maxTTL)
		return fn(l)
	})
}

// memberKey returns a member's key in etcd's member buckets.
func memberKey(id uint64) []byte { return []byte(strconv.FormatUint(id, 16)) }

// confState returns the members as a JSON-encoded raftpb.ConfState, which is how etcd stores it.
func confState(members []Member) ([]byte, error) {
	state := struct {
		Voters   []uint64 `json:"voters,omitempty"`
		Learners []uint64 `json:"learners,omitempty"`
	}{}
	for _, m := range members {
		if m.IsLearner {
			state.Learners = append(state.Learners, m.ID)
		} else {
			state.Voters = append(state.Voters, m.ID)
		}
	}
	return json.Marshal(state)
}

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
