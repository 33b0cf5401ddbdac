package archive

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// observations collects the changes to users, roles and leases from log files, and applies the
// changes made between a base snapshot and the restore point. These changes have no revision of
// their own, so each is dated with the revision and time at which the backup writer observed it.
type observations struct {
	// base is the position of the base snapshot, and point is the restore point. Only the changes
	// between them are applied. A zero point.Time means the time at which point.Revision was
	// written.
	base, point PointInTime
	head        *kvdpb.ArchiveHead

	auth   *kvdpb.ArchiveAuth
	authAt PointInTime
	// resumed holds the users and roles that a backup writer recorded at its startup, if it started
	// after the restore point. If they differ from the restored users and roles, the time of the
	// change is unknown. The restore then warns that the change may precede the restore point.
	resumed   *kvdpb.ArchiveAuth
	resumedAt time.Time

	leases []datedLeases
	// late is a change to leases that the backup writer observed after the restore point, but that
	// may have happened before it.
	late datedLeases
	// ttls maps lease IDs to TTLs, taken from the lease changes that the restore does not apply. A
	// restored key may need such a TTL, because the backup writer may have recorded the key's lease
	// only after the restore point.
	ttls map[int64]int64

	// A state file is a log file that has no revisions but changes users, roles, leases or the
	// configuration. present holds the state files that were read. needed holds the state files
	// that other log files name as their predecessor.
	present map[stateFile]bool
	needed  []stateFile
}

type datedLeases struct {
	at      PointInTime
	changes *kvdpb.ArchiveLeases
}

type stateFile struct {
	run          uint64
	revision, ms int64
}

func newObservations(base Base, revision int64, at time.Time) *observations {
	return &observations{
		base: PointInTime{base.Revision, base.Time}, point: PointInTime{revision, at},
		ttls: map[int64]int64{}, present: map[stateFile]bool{},
	}
}

func (m PointInTime) compare(other PointInTime) int {
	return cmp.Or(cmp.Compare(m.Revision, other.Revision), m.Time.Compare(other.Time))
}

// frame processes the next record of a log file, and collects its changes to users, roles and
// leases.
func (o *observations) frame(l Log, f *kvdpb.ArchiveFrame) {
	if head := f.GetHead(); head != nil {
		o.head = head
	}
	if end := f.GetEnd(); end != nil {
		o.present[stateFile{o.head.Run, end.To, end.StateMs}] = true
		previous := PointInTime{o.head.From - 1, time.UnixMilli(end.PreviousStateMs)}
		if end.PreviousStateMs != 0 && previous.compare(o.base) >= 0 && o.reaches(previous.Revision) {
			o.needed = append(o.needed, stateFile{o.head.Run, previous.Revision, end.PreviousStateMs})
		}
	}
	block := f.GetBlock()
	if block.GetAuth() == nil && block.GetLeases() == nil {
		return
	}
	at := PointInTime{block.Observed.GetRevision(), time.UnixMilli(block.Observed.GetAtMs())}
	stale := at.compare(o.base) < 0
	if block.Observed == nil {
		// Older releases did not record when users, roles or leases changed, so assume the revision
		// just before this section of the log file. Those releases checked for changes once per
		// section, at most five seconds after its first revision.
		at, stale = PointInTime{o.head.From - 1, l.Time}, false
	}
	applies := at.compare(o.point) <= 0
	switch a := block.Auth; {
	case a == nil:
	case applies:
		if o.auth == nil || cmp.Or(cmp.Compare(a.Revision, o.auth.Revision), at.compare(o.authAt)) >= 0 {
			o.auth, o.authAt = a, at
		}
	case block.Observed.GetFirst() && o.resumed == nil && o.reaches(o.head.From-1):
		o.resumed, o.resumedAt = a, at.Time
	}
	if applies && !stale && block.Leases != nil {
		o.leases = append(o.leases, datedLeases{at, block.Leases})
		return
	}
	if block.Leases != nil && !applies && o.late.changes == nil && o.mayPrecede(block.Observed) {
		o.late = datedLeases{at, block.Leases}
	}
	for _, g := range block.Leases.GetGranted() {
		o.ttls[g.Id] = g.Ttl
	}
}

// mayPrecede reports whether a change may have been made before the restore point, although the
// backup writer observed it only afterward. An uncertainty of up to a second is ignored, because
// recorded times are no more accurate than that. If the writer found the change on its first check
// after startup, the change may have been made at any earlier time.
func (o *observations) mayPrecede(seen *kvdpb.ArchiveObserved) bool {
	at := o.point.Time
	if at.IsZero() || seen == nil {
		return false
	}
	precise := time.UnixMilli(seen.AtMs).Sub(at) <= time.Second && at.Sub(time.UnixMilli(seen.SinceMs)) <= time.Second
	return seen.First && o.reaches(o.head.From-1) || seen.SinceMs != 0 && seen.SinceMs < at.UnixMilli() && !precise
}

// reaches reports whether the restore point may include a change to users, roles or leases that was
// made while the cluster was at the given revision.
func (o *observations) reaches(revision int64) bool {
	return revision < o.point.Revision || revision == o.point.Revision && !o.point.Time.IsZero()
}

// check returns an error if a log file with changes to users, roles or leases is missing, although
// a later file names it as its predecessor.
func (o *observations) check() error {
	for _, f := range o.needed {
		if !o.present[f] {
			missing := Log{From: f.revision + 1, To: f.revision, Time: time.UnixMilli(f.ms), Run: uint32(f.run)}
			return fmt.Errorf("%s is missing in the backup; it holds changes to users, roles or leases", missing.Name())
		}
	}
	return nil
}

// leaseWarning returns a warning if the restored leases in l may be inaccurate, because a lease was
// granted or ended at an unknown time near the restore point. Call it after apply.
func (o *observations) leaseWarning(l *leases) string {
	if o.late.changes == nil || !l.changedBy(o.late.changes) {
		return ""
	}
	return fmt.Sprintf("leases were granted or ended at an unknown time shortly before %s; every key has its lease, "+
		"but leases without keys are those from before the change", o.late.at.Time.Local().Format(timeFormat))
}

// apply applies the collected changes to auth and l, which hold the users, roles and leases of the
// base snapshot. It returns a warning if the users and roles at the restore point are uncertain.
func (o *observations) apply(auth *etcdfile.Auth, l *leases) (warning string, err error) {
	if a := o.auth; a != nil && cmp.Or(cmp.Compare(a.Revision, auth.Revision), o.authAt.compare(o.base)) >= 0 {
		if *auth, err = decodeAuth(a); err != nil {
			return "", err
		}
	}
	slices.SortStableFunc(o.leases, func(a, b datedLeases) int { return a.at.compare(b.at) })
	for _, d := range o.leases {
		l.change(d.changes)
	}
	for id, ttl := range o.ttls {
		if l.known[id] == nil {
			l.known[id] = &granted{ttl: ttl, ended: true}
		}
	}
	if o.resumed == nil {
		return "", nil
	}
	restored, err := EncodeAuth(auth)
	if err != nil || proto.Equal(restored, o.resumed) {
		return "", err
	}
	return fmt.Sprintf("users or roles changed at an unknown time before %s, while no member was recording them; "+
		"the file has those from before the change", o.resumedAt.Local().Format(timeFormat)), nil
}

// EncodeAuth converts users and roles to the form in which the backup's log files store them.
func EncodeAuth(a *etcdfile.Auth) (*kvdpb.ArchiveAuth, error) {
	out := &kvdpb.ArchiveAuth{Enabled: a.Enabled, Revision: a.Revision}
	for _, u := range a.Users {
		b, err := proto.Marshal(u)
		if err != nil {
			return nil, err
		}
		out.Users = append(out.Users, b)
	}
	for _, r := range a.Roles {
		b, err := proto.Marshal(r)
		if err != nil {
			return nil, err
		}
		out.Roles = append(out.Roles, b)
	}
	return out, nil
}

func decodeAuth(a *kvdpb.ArchiveAuth) (etcdfile.Auth, error) {
	out := etcdfile.Auth{Enabled: a.Enabled, Revision: a.Revision}
	for _, b := range a.Users {
		u := &authpb.User{}
		if err := proto.Unmarshal(b, u); err != nil {
			return out, fmt.Errorf("%w: a user cannot be read: %w", ErrCorrupt, err)
		}
		out.Users = append(out.Users, u)
	}
	for _, b := range a.Roles {
		r := &authpb.Role{}
		if err := proto.Unmarshal(b, r); err != nil {
			return out, fmt.Errorf("%w: a role cannot be read: %w", ErrCorrupt, err)
		}
		out.Roles = append(out.Roles, r)
	}
	return out, nil
}

// goneTTL is the TTL, in seconds, that a restore gives to a lease that expired or was revoked
// before the backup recorded its real TTL. The lease is still needed, so that its keys expire.
const goneTTL = 5

// leases tracks which leases exist and which have keys while a history is replayed.
type leases struct {
	known map[int64]*granted
	// attached maps each key that is attached to a lease to the lease's ID.
	attached *etcdfile.KeyMap[int64]
}

type granted struct {
	ttl int64
	// ended is set if the lease had expired or been revoked by the end of the last file read. Some
	// of its keys may still exist at the restored revision.
	ended bool
}

func newLeases() *leases {
	return &leases{known: map[int64]*granted{}, attached: etcdfile.NewKeyMap[int64]()}
}

func (l *leases) row(rev etcdfile.Revision, kv *etcdfile.KeyValue) {
	if rev.Tombstone || kv.Lease == 0 {
		l.attached.Delete(kv.Key)
		return
	}
	l.attached.Set(kv.Key, kv.Lease)
}

func (l *leases) change(c *kvdpb.ArchiveLeases) {
	if c.GetAll() {
		for _, g := range l.known {
			g.ended = true
		}
	}
	for _, g := range c.GetGranted() {
		l.known[g.Id] = &granted{ttl: g.Ttl}
	}
	for _, id := range c.GetEnded() {
		if g := l.known[id]; g != nil {
			g.ended = true
		}
	}
}

// changedBy reports whether a change would grant or end a lease.
func (l *leases) changedBy(c *kvdpb.ArchiveLeases) bool {
	live := func(id int64) bool { return l.known[id] != nil && !l.known[id].ended }
	if slices.ContainsFunc(c.Ended, live) || slices.ContainsFunc(c.Granted, func(g *kvdpb.ArchiveLease) bool { return !live(g.Id) }) {
		return true
	}
	count := 0
	for id := range l.known {
		if live(id) {
			count++
		}
	}
	return c.All && count != len(c.Granted)
}

// each calls fn for every live lease, and for every ended or unknown lease that still has keys.
func (l *leases) each(fn func(etcdfile.Lease) error) error {
	l.attached.Each(func(id int64) {
		switch g := l.known[id]; {
		case g == nil:
			l.known[id] = &granted{ttl: goneTTL}
		default:
			g.ended = false
		}
	})
	for _, id := range slices.Sorted(maps.Keys(l.known)) {
		if g := l.known[id]; !g.ended && id != 0 {
			if err := fn(etcdfile.Lease{ID: id, TTL: max(g.ttl, 1)}); err != nil {
				return err
			}
		}
	}
	return nil
}
