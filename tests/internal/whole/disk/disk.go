package disk

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Disk is one file system.
type Disk struct {
	Root *Node

	inodes   uint64
	capacity int64
	// minFree is a lower bound of the free space. It saves most writes a walk over all files.
	minFree int64
	// foreign is the number of bytes that Fill has taken to simulate another program's files.
	foreign int64
	// changes counts all directory changes so far. journal lists the changes that have not been
	// synced yet, in order.
	changes int
	journal []change
}

// change is an atomic change of one or two directory entries.
type change struct {
	number int
	// old holds the previous values of the changed entries, so that a power loss can undo the
	// change.
	old []entry
}

// entry is a name in a directory. Its node is nil if the name does not exist.
type entry struct {
	dir  *Node
	name string
	node *Node
}

// New returns an empty disk.
func New() *Disk {
	return &Disk{Root: &Node{Inode: 1, Links: 1, entries: map[string]*Node{}}, inodes: 1, capacity: DefaultCapacity}
}

// Names lists a directory in sorted order.
func (n *Node) Names() []string { return slices.Sorted(maps.Keys(n.entries)) }

// Child returns an entry of a directory, or nil.
func (n *Node) Child(name string) *Node { return n.entries[name] }

// Place is a resolved path. Node is nil if the last element does not exist.
type Place struct {
	Dir  *Node
	Name string
	Node *Node
}

// Resolve walks a path from a directory. It follows a symbolic link in the last element only if
// follow is set. Paths must not contain "..".
func (d *Disk) Resolve(from *Node, path string, follow bool) (Place, syscall.Errno) {
	if strings.HasPrefix(path, "/") {
		from = d.Root
	}
	at := Place{Node: from}
	for rest := strings.Trim(path, "/"); rest != ""; {
		var name string
		if name, rest, _ = strings.Cut(rest, "/"); name == "" || name == "." {
			continue
		}
		switch {
		case at.Node == nil:
			return at, syscall.ENOENT
		case !at.Node.IsDir():
			return at, syscall.ENOTDIR
		}
		at = Place{Dir: at.Node, Name: name, Node: at.Node.entries[name]}
		if at.Node != nil && at.Node.Target != "" && (follow || rest != "") {
			var errno syscall.Errno
			if at, errno = d.Resolve(at.Dir, at.Node.Target, true); errno != 0 {
				return at, errno
			}
		}
	}
	return at, 0
}

// Create creates an empty file. It creates a directory instead if dir is set, or a symbolic link if
// target is not empty.
func (d *Disk) Create(at Place, dir bool, target string) (*Node, syscall.Errno) {
	n := &Node{Inode: d.inodes + 1, Target: target, Modified: time.Now()}
	if dir {
		n.entries = map[string]*Node{}
	}
	d.inodes++
	return n, d.Link(at, n)
}

// Link creates a hard link to the node n at the given path.
func (d *Disk) Link(at Place, n *Node) syscall.Errno {
	switch {
	case at.Node != nil:
		return syscall.EEXIST
	case at.Dir.Links == 0:
		return syscall.ENOENT
	case !d.allocate(1):
		return syscall.ENOSPC
	}
	d.change(entry{at.Dir, at.Name, n})
	return 0
}

// Remove removes a directory entry. If dir is set, the entry must be an empty directory, and
// otherwise it must not be a directory.
func (d *Disk) Remove(at Place, dir bool) syscall.Errno {
	if at.Node == nil {
		return syscall.ENOENT
	}
	if errno := removable(at.Node, dir); errno != 0 {
		return errno
	}
	d.change(entry{at.Dir, at.Name, nil})
	return 0
}

func removable(n *Node, dir bool) syscall.Errno {
	switch {
	case n.IsDir() && !dir:
		return syscall.EISDIR
	case !n.IsDir() && dir:
		return syscall.ENOTDIR
	case len(n.entries) > 0:
		return syscall.ENOTEMPTY
	}
	return 0
}

// Rename moves a node atomically, and replaces what is at the destination.
func (d *Disk) Rename(from, to Place) syscall.Errno {
	switch {
	case from.Node == nil:
		return syscall.ENOENT
	case from.Node == to.Node:
		return 0
	case to.Node != nil:
		if errno := removable(to.Node, from.Node.IsDir()); errno != 0 {
			return errno
		}
	}
	d.change(entry{to.Dir, to.Name, from.Node}, entry{from.Dir, from.Name, nil})
	return 0
}

func (d *Disk) change(entries ...entry) {
	for i, e := range entries {
		entries[i] = e.apply()
	}
	d.journal = append(d.journal, change{number: d.changes, old: entries})
	d.changes++
}

// apply writes e into its directory, and returns the directory entry that it has replaced.
func (e entry) apply() entry {
	old := entry{e.dir, e.name, e.dir.entries[e.name]}
	if old.node != nil {
		old.node.Links--
		delete(e.dir.entries, e.name)
	}
	if e.node != nil {
		e.node.Links++
		e.dir.entries[e.name] = e.node
	}
	return old
}

// WriteAt writes all of b to a file, or nothing.
func (d *Disk) WriteAt(n *Node, b []byte, offset int64) syscall.Errno {
	if !d.allocate(roundUp(offset+int64(len(b))) - n.Allocated()) {
		return syscall.ENOSPC
	}
	n.writeAt(b, offset)
	return 0
}

// Resize changes the size of a file. The new size is durable at once.
func (d *Disk) Resize(n *Node, size int64) syscall.Errno {
	if !d.allocate(roundUp(size) - n.Allocated()) {
		return syscall.ENOSPC
	}
	n.resize(size)
	n.unsynced = slices.DeleteFunc(n.unsynced, func(w write) bool { return w.offset+w.count > size })
	for i := range n.unsynced {
		n.unsynced[i].oldSize = size
	}
	return 0
}

// BeginSync starts a sync of a file or directory, and returns a function that completes the sync.
// Changes made between the two calls do not become durable.
func (d *Disk) BeginSync(n *Node) (complete func()) {
	writes, changes := n.writes, d.changes
	return func() {
		n.unsynced = slices.DeleteFunc(n.unsynced, func(w write) bool { return w.number < writes })
		if !n.IsDir() {
			return
		}
		// If this directory was part of a rename between two directories, the sync also makes the
		// other directory's earlier changes durable.
		dirs := []*Node{n}
		for i := len(d.journal) - 1; i >= 0; i-- {
			c := d.journal[i]
			if c.number < changes && slices.ContainsFunc(c.old, func(e entry) bool { return slices.Contains(dirs, e.dir) }) {
				for _, e := range c.old {
					dirs = append(dirs, e.dir)
				}
				d.journal = slices.Delete(d.journal, i, i+1)
			}
		}
	}
}

// SyncAll makes everything durable.
func (d *Disk) SyncAll() {
	d.journal = nil
	d.Root.walk(func(n *Node) { n.unsynced = nil })
}

// LosePower simulates a power loss by undoing a random part of the unsynced writes and directory
// changes.
func (d *Disk) LosePower(rng *rand.Rand) {
	for _, c := range slices.Backward(d.journal[rng.IntN(len(d.journal)+1):]) {
		for _, e := range slices.Backward(c.old) {
			e.apply()
		}
	}
	d.journal, d.minFree = nil, 0
	d.Root.walk(func(n *Node) { n.loseWrites(rng) })
}

func (n *Node) walk(visit func(*Node)) {
	visit(n)
	if n.IsDir() {
		for _, name := range n.Names() {
			n.entries[name].walk(visit)
		}
	}
}
