package space

// Reserved is a disk and the space that the member keeps free on it.
type Reserved struct {
	Disk
	Reserve int64
}

// Rooms returns the member's disks with their reserves.
func (g *Guard) Rooms() ([]Reserved, error) {
	if g.cfg.Disks == nil {
		return nil, nil
	}
	disks, err := g.cfg.Disks()
	if err != nil {
		return nil, err
	}
	rooms := make([]Reserved, len(disks))
	for i, d := range disks {
		rooms[i] = Reserved{Disk: d, Reserve: g.reserve(d)}
	}
	return rooms, nil
}

// ReserveOf returns the space to keep free on a disk, for the given value of Config.Reserve.
func ReserveOf(d Disk, configured int64) int64 {
	if configured != 0 {
		return max(configured, 0)
	}
	return min(maxReserve, d.Total/reserveShare)
}
