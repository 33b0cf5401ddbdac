package host

import (
	"github.com/kvd-io/kvd/internal/disk/transfer"
	"github.com/kvd-io/kvd/server/space"
)

// disksForCopies implements multiraft.Config.Disks. Copies never use the space of the ballast, even
// if the disk reserve is turned off.
func (h *Host) disksForCopies() (all []transfer.Disk) {
	disks, _ := h.Disks.Space() // the space guard reports a disk that cannot be measured
	for i, d := range disks {
		all = append(all, transfer.Disk{Free: d.Free, Reserve: max(space.ReserveOf(d, h.Config.DiskReserveBytes), h.Disks.ballasts[i].Held())})
	}
	return all
}

// copyRate implements multiraft.Config.CopyRate.
func (h *Host) copyRate() int64 { return int64(h.Roster.view().Settings.GetCopyBytesPerSecond()) }
