package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// The names of Data.Parts. There are many parts of leases, whose names continue with a slash.
const (
	Leases     = "leases"
	Users      = "users and roles"
	Passwords  = "passwords"
	Compaction = "compaction revision"
)

// Data describes a member's database and log. Members stop at different points of the log, so two
// of them compare only what both must have.
type Data struct {
	// Applied is the log index that the database has reached, and Commit the highest index that is
	// known to be committed. First is the first log entry that the member has read.
	Applied uint64 `json:"applied"`
	Commit  uint64 `json:"commit"`
	First   uint64 `json:"first"`
	// Compacted and Revision limit the history of the keys in the database.
	Compacted int64 `json:"compacted"`
	Revision  int64 `json:"revision"`
	// CompactionLogged is true if an entry from First on compacts at the revision Compacted.
	CompactionLogged bool `json:"compaction_logged"`
	// Unlogged is the revision of the newest row that no entry from First on can have written.
	Unlogged int64 `json:"unlogged"`
	// NextWrite is the first log entry after Applied that may change the database, or 0.
	NextWrite uint64 `json:"next_write"`
	// Parts holds the data that has no history.
	Parts map[string]Part `json:"parts"`
}

// Part is a checksum of some data, and the index of the last log entry that may change that data.
type Part struct {
	Sum     uint64 `json:"sum"`
	Changed uint64 `json:"changed"`
}

// Window is the range of revisions and the range of committed log entries that two members share.
// Either range may be empty.
type Window struct {
	Compacted int64  `json:"compacted"`
	Revision  int64  `json:"revision"`
	First     uint64 `json:"first"`
	Last      uint64 `json:"last"`
}

// Digest holds the checksums of a member's rows and log entries in a window. A checksum is 0 if
// there is nothing to compare.
type Digest struct {
	Window Window `json:"window"`
	Keys   uint64 `json:"keys"`
	Log    uint64 `json:"log"`
}

func (d *Data) window(o *Data) Window {
	return Window{max(d.Compacted, o.Compacted), min(d.Revision, o.Revision), max(d.First, o.First), min(d.Commit, o.Commit)}
}

// contradicts reports whether the rows that d has beyond o do not fit the entries that it has
// applied beyond o. The log has checksums, so it vouches for rows that no other database has.
func (d *Data) contradicts(o *Data) bool {
	return d.Revision > o.Revision && (d.Applied <= o.Applied || d.First <= o.Applied+1 && d.Unlogged > o.Revision)
}

// overcompacted reports whether d has discarded more history than o, although no entry that o has
// yet to apply says so.
func (d *Data) overcompacted(o *Data) bool {
	return d.Compacted > o.Compacted && d.First <= o.Applied+1 && o.Applied < d.Applied && !d.CompactionLogged
}

// skips reports whether d has applied an entry that o has yet to apply and that may write, although
// d has no more revisions than o. Either the entry wrote no key, or one of the indexes is wrong.
func (d *Data) skips(o *Data) bool {
	return o.NextWrite != 0 && o.NextWrite <= d.Applied && d.Revision <= o.Revision
}

// changedParts returns the kinds of parts that differ, although neither log has changed them since
// the point that both databases have reached.
func (d *Data) changedParts(o *Data) []string {
	kinds, both := map[string]bool{}, min(d.Applied, o.Applied)
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(d.Parts)), maps.Keys(o.Parts)) {
		if a, b := d.Parts[name], o.Parts[name]; a.Sum != b.Sum && max(a.Changed, b.Changed) <= both && max(d.First, o.First) <= both+1 {
			kind, _, _ := strings.Cut(name, "/")
			kinds[kind] = true
		}
	}
	if d.overcompacted(o) || o.overcompacted(d) {
		kinds[Compaction] = true
	}
	return slices.Sorted(maps.Keys(kinds))
}

// differences returns what differs between two members that have compared their data.
func differences(a, b *Report, passwords bool) (kinds []string) {
	x, y := a.Digests[b.Member], b.Digests[a.Member]
	if x.Log != y.Log {
		kinds = append(kinds, "Raft history")
	}
	if x.Keys != y.Keys || a.Data.contradicts(&b.Data) || b.Data.contradicts(&a.Data) {
		kinds = append(kinds, "keys")
	}
	return slices.DeleteFunc(append(kinds, a.Data.changedParts(&b.Data)...), func(kind string) bool { return kind == Passwords && !passwords })
}

// related reports whether two members are known to have the same Raft history.
func related(a, b *Report) bool {
	return a.Digests[b.Member].Log != 0 && a.Digests[b.Member].Log == b.Digests[a.Member].Log
}

// council holds the voters. Its methods need a report of each.
type council struct {
	voters  []Member
	reports map[uint64]*Report
}

// where returns the voters for whose report keep returns true.
func (c council) where(keep func(*Report) bool) []Member {
	return without(c.voters, func(id uint64) bool { return !keep(c.reports[id]) })
}

func (c council) isMajority(n int) bool { return n > len(c.voters)/2 }

// uncompared returns the windows whose digests a report lacks, by the ID of the other voter.
func (c council) uncompared(r *Report) map[uint64]Window {
	windows := map[uint64]Window{}
	for _, m := range c.voters {
		w := r.Data.window(&c.reports[m.ID].Data)
		if d, ok := r.Digests[m.ID]; m.ID != r.Member && (!ok || d.Window != w) {
			windows[m.ID] = w
		}
	}
	return windows
}

// elect chooses the source, or returns the action Disagree. etcd 3.4 salts a password differently
// on each member, and upgrades keep those hashes. So passwords count only if a majority has the
// same hashes.
func (c council) elect(newest *Report) Decision {
	if d := c.vote(newest, true); d.Action != Disagree {
		return d
	}
	return c.vote(newest, false)
}

func (c council) vote(newest *Report, passwords bool) Decision {
	d := Decision{Action: Disagree}
	differ := func(a, b *Report) bool { return len(differences(a, b, passwords)) > 0 }
	outliers := c.where(func(r *Report) bool { return c.isMajority(len(c.where(func(o *Report) bool { return differ(r, o) }))) })
	var rest []*Report
	restAgrees := true
	for i, m := range c.voters {
		if !includes(outliers, m.ID) {
			rest = append(rest, c.reports[m.ID])
		}
		for _, o := range c.voters[i+1:] {
			if kinds := differences(c.reports[m.ID], c.reports[o.ID], passwords); len(kinds) > 0 {
				d.Differences = append(d.Differences, fmt.Sprintf("%s and %s differ in their %s", m.Name, o.Name, strings.Join(kinds, ", ")))
				restAgrees = restAgrees && (includes(outliers, m.ID) || includes(outliers, o.ID))
			}
		}
	}
	if !restAgrees || !c.isMajority(len(rest)) {
		return d
	}
	d.Outliers = outliers
	source := newestOf(rest)
	foreign := func(m Member) bool {
		return !slices.ContainsFunc(rest, func(r *Report) bool { return related(r, c.reports[m.ID]) })
	}
	if slices.ContainsFunc(outliers, foreign) || !sameMembers(source, newest) {
		return d
	}
	ahead := c.where(func(r *Report) bool { return c.unsupported(r, source) })
	for _, m := range ahead {
		d.Differences = append(d.Differences, m.Name+" has committed log entries that are missing elsewhere")
	}
	switch {
	case len(ahead) == 0:
		d.Action, d.Source = Wait, c.confirmed(source, rest)
	case c.isMajority(len(ahead)):
		d.Outliers = c.where(func(r *Report) bool { return !includes(ahead, r.Member) })
	case c.isMajority(len(c.voters) - len(ahead)):
		d.Outliers = ahead
	}
	return d
}

// confirmed returns source, unless a majority of the voters casts doubt on its applied index. A
// wrong index would make the replay repeat or skip entries, so the newest log of that majority is
// used instead. Failed writes and etcd 3.4 cause the same doubt on intact members, so it never
// counts as a difference. intact holds the voters that agree with the source's data.
func (c council) confirmed(source *Report, intact []*Report) *Report {
	doubters := slices.DeleteFunc(slices.Clone(intact), func(r *Report) bool { return !r.Data.skips(&source.Data) && !source.Data.skips(&r.Data) })
	if !c.isMajority(len(doubters)) || len(c.voters) != len(source.Members) {
		return source
	}
	other := newestOf(doubters)
	// A commit index that equals the applied index may only be a copy of it.
	lacksCommitted := other.LastIndex < source.Data.Commit && source.Data.Commit > source.Data.Applied
	if lacksCommitted || !sameMembers(other, source) || source.Unfit != "" || other.Unfit != "" {
		return source
	}
	return other
}

// unsupported reports whether r has committed entries that the source lacks, or that too many
// members lack whose Raft history may be another. The latter reveals a directory from before a
// restore, even if its data fits and its log has no entry to compare.
func (c council) unsupported(r, source *Report) bool {
	lacking := c.where(func(o *Report) bool { return o.LastIndex < r.Data.Commit && sameMembers(r, o) && !related(r, o) })
	return source.LastIndex < r.Data.Commit || sameMembers(r, source) && !c.isMajority(len(c.voters)-len(lacking))
}

func sameMembers(a, b *Report) bool {
	return slices.EqualFunc(a.Members, b.Members, func(x, y Member) bool { return x.ID == y.ID })
}
