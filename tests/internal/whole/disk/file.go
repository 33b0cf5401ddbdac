package disk

import (
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// PageSize is the unit in which files take space.
	PageSize   = 4096
	sectorSize = 512
)

// Node is a file, a directory or a symbolic link.
type Node struct {
	Inode    uint64
	Links    int
	Size     int64
	Modified time.Time
	// Target is set for a symbolic link.
	Target string

	entries map[string]*Node // nil unless the node is a directory
	pages   []*[PageSize]byte
	// writes counts all writes to the file so far. unsynced lists the writes that a power loss may
	// still undo.
	writes   int
	unsynced []write
}

// write records how to undo a write.
type write struct {
	number        int
	offset, count int64
	oldSize       int64
	oldData       []byte
}

// IsDir reports whether the node is a directory.
func (n *Node) IsDir() bool { return n.entries != nil }

// Allocated returns the space that the node takes, in bytes.
func (n *Node) Allocated() int64 { return roundUp(n.Size) }

func roundUp(size int64) int64 { return (size + PageSize - 1) / PageSize * PageSize }

// ReadAt fills b from the offset and returns the count, which is short at the end of the file.
func (n *Node) ReadAt(b []byte, offset int64) int {
	b = b[:max(0, min(int64(len(b)), n.Size-offset))]
	for rest := b; len(rest) > 0; {
		page, within := offset/PageSize, offset%PageSize
		part := rest[:min(int64(len(rest)), PageSize-within)]
		if page < int64(len(n.pages)) && n.pages[page] != nil {
			copy(part, n.pages[page][within:])
		} else {
			clear(part)
		}
		rest, offset = rest[len(part):], offset+int64(len(part))
	}
	return len(b)
}

func (n *Node) writeAt(b []byte, offset int64) {
	w := write{number: n.writes, offset: offset, count: int64(len(b)), oldSize: n.Size}
	w.oldData = make([]byte, max(0, min(w.count, n.Size-offset)))
	n.ReadAt(w.oldData, offset)
	n.writes, n.unsynced, n.Modified = n.writes+1, append(n.unsynced, w), time.Now()
	n.store(b, offset)
}

func (n *Node) store(b []byte, offset int64) {
	for len(b) > 0 {
		page := int(offset / PageSize)
		if page >= len(n.pages) {
			n.pages = append(n.pages, make([]*[PageSize]byte, page+1-len(n.pages))...)
		}
		if n.pages[page] == nil {
			n.pages[page] = new([PageSize]byte)
		}
		copied := copy(n.pages[page][offset%PageSize:], b)
		b, offset = b[copied:], offset+int64(copied)
		n.Size = max(n.Size, offset)
	}
}

func (n *Node) resize(size int64) {
	if keep := int(roundUp(size) / PageSize); keep <= len(n.pages) {
		n.pages = slices.Delete(n.pages, keep, len(n.pages))
		if size%PageSize != 0 && n.pages[keep-1] != nil {
			clear(n.pages[keep-1][size%PageSize:])
		}
	}
	n.Size = size
}

// loseWrites applies a power loss to a file. It keeps a random number of the oldest unsynced
// writes, keeps only part of the next one (a torn write), and undoes the rest.
func (n *Node) loseWrites(rng *rand.Rand) {
	if len(n.unsynced) == 0 {
		return
	}
	kept := rng.IntN(len(n.unsynced) + 1)
	for i := len(n.unsynced) - 1; i >= kept; i-- {
		w, from := n.unsynced[i], int64(0)
		if i == kept {
			from = max(0, (w.offset+rng.Int64N(w.count+1))/sectorSize*sectorSize-w.offset)
		}
		if from < int64(len(w.oldData)) {
			n.store(w.oldData[from:], w.offset+from)
		}
		if from == 0 {
			n.resize(w.oldSize)
		} else {
			n.resize(max(w.oldSize, w.offset+from))
		}
	}
	n.unsynced = nil
}
