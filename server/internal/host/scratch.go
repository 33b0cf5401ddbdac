package host

import (
	"math"
)

// SpareBytes returns the space in the data directory that temporary files may use. They keep the
// same distance from the disk reserve as replica copies.
func (h *Host) SpareBytes() int64 {
	if disks := h.disksForCopies(); len(disks) > 0 {
		return disks[0].Spare()
	}
	return math.MaxInt64
}
