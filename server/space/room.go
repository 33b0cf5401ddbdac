package space

// Reserved is the room on a disk, and how much of it a member leaves free.
type Reserved struct {
	Disk
	Reserve int64
}

// Rooms looks at the disks.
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
