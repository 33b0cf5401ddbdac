package peer

import (
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"net"
	"slices"

	"github.com/kvd-io/kvd/version"
)

// origin says which incarnation of a cluster a data directory belongs to. Two clusters that were
// bootstrapped with the same flags have the same cluster and member IDs, and each would take the
// other's directories for outdated copies. Members therefore compare origins before they compare
// runs or lineage. A mismatch only rejects the connection: neither side can know which cluster the
// operator wants, so neither stops or marks its directory.
type origin struct {
	// known is false for probes.
	known bool
	// incarnation is 0 below level 7, and until a new member has caught up.
	incarnation uint64
	// level is the compatibility level that is recorded in the directory.
	level version.Level
}

const originLen = 8 + levelLen

func (m *Mesh) origin() (o origin) {
	if o.known = m.cfg.Origin != nil; o.known {
		o.incarnation, o.level = m.cfg.Origin()
	}
	return o
}

// differs reports whether two directories certainly belong to different incarnations. A cluster
// gets its ID only after all of its directories have recorded level 7, so a directory below that
// level is not part of a cluster that has an ID. A late member must record the level first (see
// package version).
func (o origin) differs(other origin) bool {
	switch {
	case !o.known || !other.known || o.incarnation == other.incarnation:
		return false
	case o.incarnation != 0 && other.incarnation != 0:
		return true
	}
	return min(o.level, other.level) < version.Level7
}

// unrelated reports whether a directory was never part of this cluster. Such a member must not be
// told that it was removed, because it would advise the operator to delete its data. A directory
// without an ID may have been removed before the cluster got one.
func (m *Mesh) unrelated(o origin) bool {
	return o.incarnation != 0 && m.origin().differs(o) && (m.cfg.ForcedFrom == nil || !m.cfg.ForcedFrom(o.incarnation))
}

// reportUnknown calls Config.OnUnknown if a rejected member has run in this cluster. It omits the
// plaintext URLs of a member that has connected with TLS, so that they cannot turn off TLS.
func (m *Mesh) reportUnknown(conn net.Conn, h hello) {
	_, secure := conn.(*tls.Conn)
	urls := slices.DeleteFunc(slices.Clone(h.urls), func(u string) bool { return secure && !secured(u) })
	if m.cfg.OnUnknown != nil && len(urls) > 0 && h.origin.incarnation != 0 && h.origin.incarnation == m.origin().incarnation {
		m.cfg.OnUnknown(h.from, urls)
	}
}

func (o origin) String() string {
	if o.incarnation == 0 {
		return fmt.Sprintf("none (level %d)", o.level)
	}
	return formatID(o.incarnation)
}

// rejectOrigin returns the status and the reason for a peer whose origin differs.
func (m *Mesh) rejectOrigin(h hello) (status uint8, reason string) {
	if h.origin.incarnation == 0 && m.cfg.Late != nil && m.cfg.Late(h.from) {
		return statusLate, fmt.Sprintf("the cluster has risen to level %d while member %016x was down. "+
			"The member catches up automatically if it runs kvd %s", version.Oldest, h.from, version.Version)
	}
	reason = fmt.Sprintf("cluster incarnation mismatch: member %016x has %v, and member %016x has %v. "+
		"Their data directories belong to different clusters with the same cluster ID. "+
		"Keep both directories, and check that each member has the right volume (see docs/recovery.md#members-started-without-their-volumes)",
		m.cfg.MemberID, m.origin(), h.from, h.origin)
	if h.origin.incarnation == 0 && h.origin.level < version.Level7 {
		reason += ". If the member was only down during an upgrade, see docs/upgrades.md#upgrade-from-an-older-release"
	}
	return statusCluster, reason
}

func appendOrigin(dst []byte, o origin) []byte {
	if !o.known {
		return dst
	}
	return appendLevel(binary.BigEndian.AppendUint64(dst, o.incarnation), o.level)
}

func readOrigin(b []byte) origin {
	if len(b) < originLen {
		return origin{}
	}
	return origin{known: true, incarnation: binary.BigEndian.Uint64(b), level: readLevel(b[8:])}
}
