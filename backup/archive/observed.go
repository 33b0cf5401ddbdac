package archive

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// observations collects the changes to users, roles and leases from log files, and applies those
// between a base and the wanted point. These changes have no revision. Each is dated with the
// revision and time at which the writer observed it.
type observations struct {
	// base and point bound the changes that apply. The time of point is zero for the time when its
	// revision was written.
	base, point Moment
	head        *kvdpb.ArchiveHead

	auth   *kvdpb.ArchiveAuth
	authAt Moment
	// resumed is the auth state that a writer found when it started observing, after the wanted
	// point.
	resumed   *kvdpb.ArchiveAuth
	resumedAt time.Time

	leases []datedLeases
	// late is a change to leases that was observed after the wanted time, but may precede it.
	late datedLeases
	// ttls are the TTLs in the changes that do not apply. Keys may refer to a lease before the
	// writer observed it.
	ttls map[int64]int64

	// present are the state files that were read, and needed those that other files name as their
	// predecessor.
	present map[stateFile]bool
	needed  []stateFile
}

type datedLeases struct {
	at      Moment
	changes *kvdpb.ArchiveLeases
}

type stateFile struct {
	run          uint64
	revision, ms int64
}

func newObservations(base Base, revision int64, at time.Time) *observations {
	return &observations{
		base: Moment{base.Revision, base.Time}, point: Moment{revision, at},
		ttls: map[int64]int64{}, present: map[stateFile]bool{},
	}
}

func (m Moment) compare(other Moment) int {
	return cmp.Or(cmp.Compare(m.Revision, other.Revision), m.Time.Compare(other.Time))
}

// frame processes the next frame of a log file.
func (o *observations) frame(l Log, f *kvdpb.ArchiveFrame) {
	if head := f.GetHead(); head != nil {
		o.head = head
	}
	if end := f.GetEnd(); end != nil {
		o.present[stateFile{o.head.Run, end.To, end.StateMs}] = true
		previous := Moment{o.head.From - 1, time.UnixMilli(end.PreviousStateMs)}
		if end.PreviousStateMs != 0 && previous.compare(o.base) >= 0 && o.reaches(previous.Revision) {
			o.needed = append(o.needed, stateFile{o.head.Run, previous.Revision, end.PreviousStateMs})
		}
	}
	block := f.GetBlock()
	if block.GetAuth() == nil && block.GetLeases() == nil {
		return
	}
	at := Moment{block.Observed.GetRevision(), time.UnixMilli(block.Observed.GetAtMs())}
	stale := at.compare(o.base) < 0
	if block.Observed == nil {
		// Older releases observed once per part, at most five seconds after its first revision.
		at, stale = Moment{o.head.From - 1, l.Time}, false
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

// mayPrecede reports whether a change that was observed after the wanted time may have been made
// before it. Times are accurate to a second anyway, but the first list of a writer can find
// changes of any age.
func (o *observations) mayPrecede(seen *kvdpb.ArchiveObserved) bool {
	at := o.point.Time
	if at.IsZero() || seen == nil {
		return false
	}
	precise := time.UnixMilli(seen.AtMs).Sub(at) <= time.Second && at.Sub(time.UnixMilli(seen.SinceMs)) <= time.Second
	return seen.First && o.reaches(o.head.From-1) || seen.SinceMs != 0 && seen.SinceMs < at.UnixMilli() && !precise
}

// reaches reports whether a change that was made while a revision was current can precede the
// wanted point.
func (o *observations) reaches(revision int64) bool {
	return revision < o.point.Revision || revision == o.point.Revision && !o.point.Time.IsZero()
}

// check returns an error if a state file is missing.
func (o *observations) check() error {
	for _, f := range o.needed {
		if !o.present[f] {
			missing := Log{From: f.revision + 1, To: f.revision, Time: time.UnixMilli(f.ms), Run: uint32(f.run)}
			return fmt.Errorf("%s is missing in the backup; it holds changes to users, roles or leases", missing.Name())
		}
	}
	return nil
}

// leaseWarning returns a warning if the leases that apply has produced are uncertain.
func (o *observations) leaseWarning(l *leases) string {
	if o.late.changes == nil || !l.changedBy(o.late.changes) {
		return ""
	}
	return fmt.Sprintf("leases were granted or ended at an unknown time shortly before %s; every key has its lease, "+
		"but leases without keys are those from before the change", o.late.at.Time.Local().Format(timeFormat))
}

// apply updates the auth state and the leases of the base. It returns a warning if the auth state
// is uncertain.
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
