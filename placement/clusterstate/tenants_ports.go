package clusterstate

import (
	"math"
	"slices"
)

// portSet is a bitmap of tenant ports, each identified by its position in the --tenant-ports flag.
// A portSet is replaced, never modified in place.
type portSet []byte

func (s portSet) has(position uint32) bool {
	return int(position/8) < len(s) && s[position/8]&(1<<(position%8)) != 0
}

// with returns the set with one more port, identified by its position in the --tenant-ports flag.
// It returns s unchanged if position is 0 (no port) or is too large.
func (s portSet) with(position uint32) portSet {
	if position == 0 || position > math.MaxUint16 || s.has(position) {
		return s
	}
	next := slices.Concat(s, make(portSet, max(int(position/8)+1-len(s), 0)))
	next[position/8] |= 1 << (position % 8)
	return next
}

// TenantPortWasUsed reports whether a tenant has previously used a port, so that clients of that
// tenant may still connect to it. position is the port's position in --tenant-ports. The result may
// also be true for a port that is still in use. The cluster records used ports from compatibility
// level 5 on.
func (v *View) TenantPortWasUsed(position uint32) bool { return v.usedPorts.has(position) }
