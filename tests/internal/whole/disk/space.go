package disk

// DefaultCapacity is the size of a new disk, in bytes.
const DefaultCapacity = 64 << 30

// Capacity returns the size of the disk in bytes.
func (d *Disk) Capacity() int64 { return d.capacity }

// SetCapacity changes the size of the disk.
func (d *Disk) SetCapacity(bytes int64) { d.capacity, d.minFree = bytes, 0 }

// Free returns the free space in bytes.
func (d *Disk) Free() int64 {
	return max(d.capacity-d.foreign-d.Root.used(map[uint64]bool{}), 0)
}

// used returns the disk space, in bytes, of a node and everything below it. A file with several
// hard links is counted once.
func (n *Node) used(counted map[uint64]bool) int64 {
	if n.Links > 1 {
		if counted[n.Inode] {
			return 0
		}
		counted[n.Inode] = true
	}
	bytes := n.Allocated()
	for _, child := range n.entries {
		bytes += child.used(counted)
	}
	return bytes
}

// allocate accounts for the growth of a file, and reports whether the disk has the space.
func (d *Disk) allocate(bytes int64) bool {
	if bytes > d.minFree {
		if d.minFree = d.Free(); bytes > d.minFree {
			return false
		}
	}
	d.minFree -= max(bytes, 0)
	return true
}

// Fill takes all but the given number of free bytes, as another program would. Deleting files frees
// space again.
func (d *Disk) Fill(leave int64) { d.foreign, d.minFree = d.foreign+max(d.Free()-leave, 0), 0 }

// Unfill returns the space that Fill took.
func (d *Disk) Unfill() { d.foreign = 0 }
