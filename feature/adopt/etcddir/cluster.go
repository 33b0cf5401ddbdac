package etcddir

import (
	"encoding/json"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// cluster follows the members, the cluster version, the alarms and the v2 keys through the log.
type cluster struct {
	version string
	members map[uint64]etcdfile.Member
	removed map[uint64]bool
	alarms  map[alarm]bool
	// v2Keys holds the time at which each v2 key expires, and v2Now the time up to which etcd has
	// deleted the expired keys. Both are Unix times in nanoseconds.
	v2Keys map[string]int64
	v2Now  int64
}

type alarm struct {
	kind   pb.AlarmType
	member uint64
}

// newCluster returns a cluster with a database's version and alarms, and no members.
func newCluster(db *database) *cluster {
	c := &cluster{
		version: db.membership.ClusterVersion, members: map[uint64]etcdfile.Member{}, removed: map[uint64]bool{},
		alarms: map[alarm]bool{}, v2Keys: map[string]int64{},
	}
	for _, a := range db.Alarms {
		c.alarms[alarm{a.Alarm, a.MemberID}] = true
	}
	return c
}

func (c *cluster) loadMembers(m *etcdfile.Membership) {
	for _, member := range m.Members {
		c.members[member.ID] = member
	}
	for _, id := range m.Removed {
		c.removed[id] = true
	}
}

func (c *cluster) apply(e *entry) error {
	switch {
	case e.change != nil:
		return c.reconfigure(e.change)
	case e.v2 != nil:
		return c.applyV2(e.v2)
	case e.cluster.GetClusterVersionSet() != nil:
		c.version = e.cluster.ClusterVersionSet.Ver
	case e.cluster.GetClusterMemberAttrSet() != nil:
		set := e.cluster.ClusterMemberAttrSet
		if m, ok := c.members[set.Member_ID]; ok {
			m.Name, m.ClientURLs = set.MemberAttributes.GetName(), set.MemberAttributes.GetClientUrls()
			c.members[m.ID] = m
		}
	case e.request != nil:
		var r pb.InternalRaftRequest
		if err := proto.Unmarshal(e.request, &r); err != nil {
			return fmt.Errorf("%w (if a user or role has a name that is not valid UTF-8, delete it in etcd, and then write a key)", err)
		}
		switch a := (alarm{r.Alarm.GetAlarm(), r.Alarm.GetMemberID()}); r.Alarm.GetAction() {
		case pb.AlarmRequest_ACTIVATE:
			c.alarms[a] = true
		case pb.AlarmRequest_DEACTIVATE:
			delete(c.alarms, a)
		}
	}
	return nil
}

// reconfigure applies a membership change. etcd validates a change only when it applies it, so the
// log also holds changes that have no effect.
func (c *cluster) reconfigure(change *raftpb.ConfChange) error {
	id := change.GetNodeId()
	current, exists := c.members[id]
	if change.GetType() == raftpb.ConfChangeRemoveNode {
		if exists {
			delete(c.members, id)
			c.removed[id] = true
		}
		return nil
	}
	var wanted struct {
		etcdfile.Member
		IsPromote bool `json:"isPromote"`
	}
	if err := json.Unmarshal(change.Context, &wanted); err != nil {
		return fmt.Errorf("change of member %x: %w", id, err)
	}
	wanted.ID = id
	switch update := change.GetType() == raftpb.ConfChangeUpdateNode; {
	case c.removed[id]:
	case wanted.IsPromote:
		if exists {
			current.IsLearner = false
			c.members[id] = current
		}
	case c.urlTaken(wanted.Member):
	case update && exists:
		current.PeerURLs, current.IsLearner = wanted.PeerURLs, wanted.IsLearner
		c.members[id] = current
	case !update && !exists:
		c.members[id] = wanted.Member
	}
	return nil
}

// urlTaken reports whether another member has one of the peer URLs of m.
func (c *cluster) urlTaken(m etcdfile.Member) bool {
	for id, other := range c.members {
		if id != m.ID && slices.ContainsFunc(m.PeerURLs, func(url string) bool { return slices.Contains(other.PeerURLs, url) }) {
			return true
		}
	}
	return false
}

// exceedsLearners reports whether etcd rejected an applied change because it adds one learner too
// many. The limit is a flag of etcd, so only the database shows the outcome.
func (c *cluster) exceedsLearners(change *raftpb.ConfChange, db *etcdfile.Membership) bool {
	id := change.GetNodeId()
	if change.GetType() != raftpb.ConfChangeAddLearnerNode || slices.Contains(db.Removed, id) ||
		slices.ContainsFunc(db.Members, func(m etcdfile.Member) bool { return m.ID == id }) {
		return false
	}
	for _, m := range c.members {
		if m.IsLearner {
			return true
		}
	}
	return false
}

// minorVersion returns N for the version 3.N.x, and -1 for any other text.
func minorVersion(version string) int {
	var minor int
	if _, err := fmt.Sscanf(version, "3.%d.", &minor); err != nil {
		return -1
	}
	return minor
}
