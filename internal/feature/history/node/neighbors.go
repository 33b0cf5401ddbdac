package node

import (
	"bytes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	warnLongerKeys = "longer than the prefix, which is itself a key: to undo only that key, use kvctl undo --exact"
	warnSiblings   = "outside the directory that the prefix names: to undo only that directory, end the prefix with /"
)

// neighbors finds the keys that an undo changes although the user probably did not mean them, such
// as /users/10 for the prefix /users/1. A prefix that names neither a key nor a directory, or that
// ends with the separator, is taken to be meant as a prefix.
type neighbors struct {
	isKey, isDirectory bool
	// changed describes the changed keys that would be a surprise.
	changed kvdpb.UndoNote
}

// see takes every key with the prefix, in key order, whether or not the undo changes it.
func (n *neighbors) see(prefix, key []byte) {
	n.isKey = n.isKey || len(key) == len(prefix)
	n.isDirectory = n.isDirectory || inDirectory(prefix, key)
}

// change takes a key that the undo changes, after see has.
func (n *neighbors) change(prefix, key []byte) {
	if len(key) > len(prefix) && (n.isKey || !inDirectory(prefix, key)) {
		addToNote(&n.changed, key)
	}
}

func inDirectory(prefix, key []byte) bool {
	return len(key) > len(prefix) && key[len(prefix)] == separator
}

// warning returns nil if the undo changes no neighbor.
func (n *neighbors) warning(prefix []byte) *kvdpb.UndoNote {
	if n.changed.Keys == 0 || len(prefix) == 0 || bytes.HasSuffix(prefix, []byte{separator}) || !n.isKey && !n.isDirectory {
		return nil
	}
	if n.changed.Text = warnSiblings; n.isKey {
		n.changed.Text = warnLongerKeys
	}
	return &n.changed
}
