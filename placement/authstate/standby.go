package authstate

import "github.com/kvd-io/kvd/shard/ownership"

// Standby describes a cluster that replicates a source cluster during a migration. Such a cluster
// rejects writes. During the initial copy it also rejects reads.
type Standby struct {
	// Source is the source's cluster ID, and Name its display name.
	Source uint64
	Name   string
	// Session identifies the current run of the migration tool that replicates the source into this
	// cluster. It increases with each run.
	Session uint64
	// Copying is true while the data is incomplete and does not match any revision of the source.
	Copying bool
	// OwnUsers is true if the standby manages its own users and roles instead of copying them.
	OwnUsers bool
	// Restoring is true if the source is a backup. Copying is then true as well.
	Restoring bool
}

// Bit layout of [State.Version] on a standby, from the most significant bit down: a flag that is
// set only on standbys, the Copying flag, the low bits of the session number, and the ordinary auth
// version.
const (
	standbyBit   = ownership.AuthStandby
	copyingBit   = 1 << 61
	sessionBits  = 20
	sessionShift = 61 - sessionBits
)

// mark adds the standby flag, the Copying flag and the session number to an auth version. If b is
// nil, it returns the version unchanged.
func (b *Standby) mark(version uint64) uint64 {
	if b == nil {
		return version
	}
	version &= 1<<sessionShift - 1
	version |= standbyBit | b.Session%(1<<sessionBits)<<sessionShift
	if b.Copying {
		version |= copyingBit
	}
	return version
}

// Standby returns the cluster's standby status, or nil if the cluster is not a standby.
func (s *State) Standby() *Standby { return s.standby }

// WithStandby returns a copy of s with the standby status b. A nil b means that the cluster is not
// a standby.
func (s *State) WithStandby(b *Standby) *State {
	next := *s
	next.standby = b
	return &next
}
