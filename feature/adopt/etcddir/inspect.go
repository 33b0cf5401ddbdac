package etcddir

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
)

// Info describes a directory.
type Info struct {
	ClusterID uint64 `json:"cluster_id"`
	MemberID  uint64 `json:"member_id"`
	// Version is the cluster version, or empty if the cluster has not decided it yet.
	Version string `json:"version"`
	// Term is the highest Raft term that the member has seen.
	Term uint64 `json:"term"`
	// LastTerm and LastIndex identify the end of the log, including the records after a Hole.
	LastTerm  uint64 `json:"last_term"`
	LastIndex uint64 `json:"last_index"`
	// Members is the configuration after the last entry, ordered by ID.
	Members []Member `json:"members"`
	// Removed holds the IDs of the members whose removal is committed.
	Removed []uint64 `json:"removed,omitempty"`
	// Fingerprint is empty if the member is the only voter.
	Fingerprint *Fingerprint `json:"-"`
	// Voters holds the voters of the last committed configuration and of all later ones, ordered
	// by ID.
	Voters []Member `json:"voters"`
	// Bytes is the approximate size of the file that Replay writes.
	Bytes int64 `json:"bytes"`
	// StoreBytes is an upper estimate of the size of the stores that are built from that file.
	StoreBytes int64 `json:"store_bytes"`
	// Hole is set if the log has records after an unreadable part, so that Replay would fail.
	Hole string `json:"hole,omitempty"`
	// MayBeStricter is false if Replay cannot fail with ErrStricter.
	MayBeStricter bool `json:"may_be_stricter,omitempty"`
	// Obstacles explains why the directory must not be converted, and what to do.
	Obstacles []string `json:"obstacles,omitempty"`
	Warnings  []string `json:"warnings,omitempty"`
}

// Member is a member of an etcd cluster. Names need not be unique.
type Member struct {
	ID         uint64   `json:"id"`
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peer_urls"`
	ClientURLs []string `json:"client_urls"`
	Learner    bool     `json:"learner,omitempty"`
}

// Err returns the obstacles as one error, or nil if there are none.
func (i *Info) Err() error {
	if len(i.Obstacles) == 0 {
		return nil
	}
	return errors.New(strings.Join(i.Obstacles, "; "))
}

// ifListed begins the advice about another member. A member that lags behind cannot know whether
// the cluster has changed since.
const ifListed = "run etcd on this member until it has caught up; if etcdctl member list shows the same state for that member, "

var errUnsupported = errors.New("unsupported etcd version")

// A running etcd can change a file while it is read, so Inspect believes an error only after
// inspectAttempts attempts that are inspectPause apart.
const (
	inspectAttempts = 4
	inspectPause    = 30 * time.Millisecond
)

// Inspect describes a directory, and returns an error if it is corrupt or of an unsupported
// version. It takes no lock. If etcd is running, the result may already be outdated.
func Inspect(ctx context.Context, p Paths) (*Info, error) {
	for attempt := 1; ; attempt++ {
		info, err := inspect(ctx, p)
		if err == nil || errors.Is(err, errUnsupported) {
			return info, err
		}
		if attempt == inspectAttempts {
			return nil, fmt.Errorf("cannot read etcd's data in %s: %w; if the data is corrupt, replace this member in etcd first", p.Member, err)
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(inspectPause):
		}
	}
}

func inspect(ctx context.Context, p Paths) (*Info, error) {
	d, err := readDirectory(ctx, p)
	if err != nil {
		return nil, err
	}
	info := d.describe()
	before, err := os.Stat(d.db.path)
	if err != nil {
		return nil, err
	}
	build := d.newPreflight()
	if err := validateRows(ctx, d.db.path, build, d.fingerprint(info)); err != nil {
		if after, statErr := os.Stat(d.db.path); ctx.Err() != nil || statErr != nil || after.ModTime().Equal(before.ModTime()) {
			return nil, err
		}
		info.Warnings = append(info.Warnings, "the keys were not checked for corruption, because etcd is writing to the database; "+
			"kvd checks them before it converts the directory")
		build.Preflight = backup.Preflight{StoreBytes: max(build.StoreBytes, d.db.size)}
	}
	build.report(info, d.db)
	return info, nil
}

func (d *directory) describe() *Info {
	last, c := d.log.last(), d.cluster
	info := &Info{
		ClusterID: d.log.clusterID, MemberID: d.log.memberID, Version: c.version,
		Term: max(d.log.term, last.term, d.db.Term), LastTerm: last.term, LastIndex: max(last.index, d.db.ConsistentIndex),
		Members: sorted(c.members), Voters: sorted(d.voters), MayBeStricter: d.mayBeStricter(),
	}
	obstacle := func(format string, args ...any) {
		info.Obstacles = append(info.Obstacles, fmt.Sprintf(format, args...))
	}
	if h := d.log.hole; h != nil {
		info.Hole, info.LastTerm, info.LastIndex = h.Error(), max(info.LastTerm, h.last.term), max(info.LastIndex, h.last.index)
		info.Term = max(info.Term, info.LastTerm)
		if len(info.Voters) == 1 {
			obstacle("%s", info.Hole)
		} else {
			info.Warnings = append(info.Warnings, h.describe()+"; the conversion succeeds only if another member has the later records")
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.removed)) {
		if _, votes := d.voters[id]; !votes {
			info.Removed = append(info.Removed, id)
		}
	}
	if c.removed[info.MemberID] {
		obstacle("this member (%x) was removed from the etcd cluster: do not start kvd on its directory", info.MemberID)
	} else if _, ok := c.members[info.MemberID]; !ok {
		obstacle("this member (%x) has not finished joining the etcd cluster: run etcd until the member is healthy", info.MemberID)
	}
	for _, m := range info.Members {
		switch {
		case m.Learner:
			obstacle("this member's log is outdated, or etcd member %x is a learner: "+ifListed+"promote it (etcdctl member promote %[1]x) or remove it", m.ID)
		case m.Name == "" || len(m.ClientURLs) == 0:
			obstacle("this member's log is outdated, or etcd member %x has never started: "+ifListed+
				"start it or remove it (etcdctl member remove %[1]x)", m.ID)
		}
	}
	if len(info.Obstacles) == 0 && minorVersion(c.version) < oldestMinor {
		obstacle("the etcd cluster has not decided its version yet: run etcd on all members until /version shows the cluster version")
	}
	maps.DeleteFunc(c.v2Keys, func(_ string, expiry int64) bool { return expiry <= c.v2Now })
	if len(c.v2Keys) > 0 {
		obstacle("etcd's v2 store has keys, such as %q, and kvd does not serve the v2 API: "+
			"copy them to v3 if you need them, and delete them (ETCDCTL_API=2 etcdctl rm --recursive)",
			strings.TrimPrefix(slices.Min(slices.Collect(maps.Keys(c.v2Keys))), strings.TrimSuffix(v2Keys, "/")))
	}
	active := map[pb.AlarmType]bool{}
	for a := range c.alarms {
		active[a.kind] = true
	}
	if active[pb.AlarmType_CORRUPT] {
		obstacle("etcd's CORRUPT alarm is active, because a member has diverged or a migration has fenced the cluster: " +
			"resolve the cause, and then run etcdctl alarm disarm")
	}
	if active[pb.AlarmType_NOSPACE] {
		info.Warnings = append(info.Warnings, "etcd's NOSPACE alarm is active; the conversion clears it, but --quota-backend-bytes still applies")
	}
	return info
}

func sorted(members map[uint64]etcdfile.Member) (list []Member) {
	for _, id := range slices.Sorted(maps.Keys(members)) {
		m := members[id]
		list = append(list, Member{ID: id, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, Learner: m.IsLearner})
	}
	return list
}

// mayBeStricter reports whether the replay may reject a pending request that the member's etcd has
// accepted, because later patch releases of etcd check more. It must cover every request for which
// package applier returns ErrStricter.
func (d *directory) mayBeStricter() bool {
	authEnabled := d.db.Auth.Enabled
	for _, e := range d.pending {
		var r pb.InternalRaftRequest
		if proto.Unmarshal(e.request, &r) != nil {
			continue // the replay reports it
		}
		switch {
		case r.AuthEnable != nil:
			authEnabled = true
		case r.AuthRoleGrantPermission != nil: // only later releases validate the key range
			return true
		case authEnabled && slices.ContainsFunc(slices.Concat(r.Txn.GetSuccess(), r.Txn.GetFailure()), gainedPermissionCheck):
			return true
		}
	}
	return false
}

// gainedPermissionCheck reports whether later patch releases need more permissions for an operation
// of a transaction: a nested transaction, or a put with a lease or prev_kv.
func gainedPermissionCheck(op *pb.RequestOp) bool {
	return op.GetRequestTxn() != nil || op.GetRequestPut().GetLease() != 0 || op.GetRequestPut().GetPrevKv()
}
