package disk

// Snapshot returns an independent copy of the disk, like a snapshot of a frozen volume. The copy
// keeps hard links, and all of it is synced.
func (d *Disk) Snapshot() *Disk {
	copied := New()
	copied.Root, copied.inodes, copied.capacity, copied.foreign = d.Root.clone(map[*Node]*Node{}), d.inodes, d.capacity, d.foreign
	return copied
}

func (n *Node) clone(copies map[*Node]*Node) *Node {
	if c := copies[n]; c != nil {
		return c
	}
	c := *n
	copies[n] = &c
	c.unsynced, c.pages = nil, make([]*[PageSize]byte, len(n.pages))
	for i, page := range n.pages {
		if page != nil {
			data := *page
			c.pages[i] = &data
		}
	}
	if n.IsDir() {
		c.entries = make(map[string]*Node, len(n.entries))
		for name, child := range n.entries {
			c.entries[name] = child.clone(copies)
		}
	}
	return &c
}
