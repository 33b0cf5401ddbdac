package authstate

import "github.com/kvd-io/kvd/shard/ownership"

// Standby describes a cluster that follows another one. It rejects writes, and also reads during
// the initial copy.
type Standby struct {
	// Source is the source's cluster ID, and Name its display name.
	Source uint64
	Name   string
	// Session numbers the runs of the tool that feeds the cluster.
	Session uint64
	// Copying is true while the data is incomplete and does not match any revision of the source.
	Copying bool
}

// A standby's version consists of, from the top: a bit that no other version has, the copying flag,
// the low bits of the session, and the auth version.
const (
	standbyBit   = ownership.AuthStandby
	copyingBit   = 1 << 61
	sessionBits  = 20
	sessionShift = 61 - sessionBits
)

// mark converts an auth version to the standby's version.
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
