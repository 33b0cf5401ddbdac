package etcdfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

const (
	// pageSize is the page size of etcd's files on the machines that it supports.
	pageSize = 4096
	// firstTreePage is the ID of the first B+tree page, which follows the two meta pages.
	firstTreePage = 2
	// maxKeyLen is the longest key that bbolt accepts.
	maxKeyLen = 32 << 10
	// minElements is the minimum number of elements in a B+tree node before a new node may be
	// started, as in bbolt.
	minElements = 2
	// elementLen is the size of an element's header, which is the same in leaves and branches.
	elementLen = leafElementLen
)

var zeroPage [pageSize]byte

// pageWriter writes the nodes of a database's trees one after another.
type pageWriter struct {
	// to is nil in a dry run, which only counts pages.
	to io.Writer
	// next is the number of the next page.
	next   uint64
	header []byte
}

// element is a row of a leaf, or a child of a branch.
type element struct {
	keyLen, valueLen int
	flags            uint32
	child            uint64
}

// node is a leaf or branch that has not been written yet.
type node struct {
	elements []element
	// data holds the elements' keys and values in order. The values are left out if the pages are
	// only being counted, not written (a dry run).
	data []byte
	// size is the node's encoded size in bytes, without the page header.
	size int
}

func (n *node) add(e element, key, value []byte) {
	n.elements = append(n.elements, e)
	n.data = append(append(n.data, key...), value...)
	n.size += elementLen + e.keyLen + e.valueLen
}

func (n *node) reset() { *n = node{elements: n.elements[:0], data: n.data[:0]} }

// fits reports whether the B+tree node can take another element without needing an additional page.
func (n *node) fits(e element) bool {
	return pageCount(n.size+elementLen+e.keyLen+e.valueLen) == pageCount(n.size)
}

func pageCount(nodeSize int) int { return (pageHeaderLen + nodeSize + pageSize - 1) / pageSize }

// write writes a node and returns the number of its first page.
func (p *pageWriter) write(n *node, kind uint16) (uint64, error) {
	id, count := p.next, pageCount(n.size)
	p.next += uint64(count)
	if p.to == nil {
		return id, nil
	}
	le := binary.LittleEndian
	h := le.AppendUint64(p.header[:0], id)
	h = le.AppendUint16(le.AppendUint16(h, kind), uint16(len(n.elements)))
	h = le.AppendUint32(h, uint32(count-1))
	// bbolt stores each key's offset relative to the header of the key's own element, not to the
	// start of the page.
	position := len(n.elements) * elementLen
	for _, e := range n.elements {
		if kind == flagLeaf {
			h = le.AppendUint32(le.AppendUint32(h, e.flags), uint32(position))
			h = le.AppendUint32(le.AppendUint32(h, uint32(e.keyLen)), uint32(e.valueLen))
		} else {
			h = le.AppendUint32(le.AppendUint32(h, uint32(position)), uint32(e.keyLen))
			h = le.AppendUint64(h, e.child)
		}
		position += e.keyLen + e.valueLen - elementLen
	}
	p.header = h
	for _, b := range [...][]byte{h, n.data, zeroPage[:count*pageSize-pageHeaderLen-n.size]} {
		if _, err := p.to.Write(b); err != nil {
			return 0, err
		}
	}
	return id, nil
}

// tree builds one bucket's B+tree from rows in key order. It holds one open node per level, and
// writes children before their parent. Every branch gets at least two children, which bbolt
// requires when it later deletes rows.
type tree struct {
	pages *pageWriter
	leaf  node
	// branches holds the B+tree's unfinished branch nodes, one per level, from the leaf's parent
	// upward.
	branches []*node
	last     []byte
}

func (t *tree) put(key, value []byte) error {
	return t.add(element{keyLen: len(key), valueLen: len(value)}, key, value)
}

// add adds a row to the B+tree, and copies its bytes. If the pages are only being counted, not
// written, it ignores the value and uses only its length, e.valueLen.
func (t *tree) add(e element, key, value []byte) error {
	switch {
	case len(key) == 0:
		return errors.New("a row has an empty key")
	case len(key) > maxKeyLen:
		return fmt.Errorf("key %q... has %d bytes, and the limit is %d", short(key), len(key), maxKeyLen)
	case e.valueLen > maxPageBytes/(2*minElements):
		return fmt.Errorf("the value of key %x is too large: %d bytes", short(key), e.valueLen)
	case bytes.Compare(t.last, key) >= 0:
		return fmt.Errorf("key %x after %x", short(key), short(t.last))
	}
	t.last = append(t.last[:0], key...)
	if len(t.leaf.elements) >= minElements && !t.leaf.fits(e) {
		if err := t.close(&t.leaf, flagLeaf, 0); err != nil {
			return err
		}
	}
	if t.pages.to == nil {
		value = nil
	}
	t.leaf.add(e, key, value)
	return nil
}

// close writes a finished B+tree node, adds it as a child to t.branches[parent], and empties it for
// reuse.
func (t *tree) close(n *node, kind uint16, parent int) error {
	id, err := t.pages.write(n, kind)
	if err != nil {
		return err
	}
	defer n.reset()
	if parent == len(t.branches) {
		t.branches = append(t.branches, &node{})
	}
	b, e := t.branches[parent], element{keyLen: n.elements[0].keyLen, child: id}
	if len(b.elements) > minElements && !b.fits(e) {
		// The branch node is full, so start a new one. Move the full node's last child to the new
		// node, because bbolt needs at least two children in every branch.
		moved := b.elements[len(b.elements)-1]
		movedKey := bytes.Clone(b.data[len(b.data)-moved.keyLen:])
		b.elements, b.data = b.elements[:len(b.elements)-1], b.data[:len(b.data)-moved.keyLen]
		b.size -= elementLen + moved.keyLen
		if err := t.close(b, flagBranch, parent+1); err != nil {
			return err
		}
		b.add(moved, movedKey, nil)
	}
	b.add(e, n.data[:e.keyLen], nil)
	return nil
}

// finish writes the B+tree's remaining unwritten nodes, and returns the ID of the root page.
func (t *tree) finish() (uint64, error) {
	n, kind := &t.leaf, uint16(flagLeaf)
	for parent := 0; parent < len(t.branches); parent++ {
		if err := t.close(n, kind, parent); err != nil {
			return 0, err
		}
		n, kind = t.branches[parent], flagBranch
	}
	return t.pages.write(n, kind)
}
