package node

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	separator = '/'
	// directoryLines is the maximum number of directories that an undo plan lists. maxDirectories
	// is the maximum number that is tracked while the keys are counted. A list with fewer than
	// minDirectoryLines directories is too coarse to be useful.
	directoryLines    = 30
	maxDirectories    = 4096
	minDirectoryLines = 4
)

// directories counts the changed keys per directory, which is a key prefix that ends in a
// separator. If there are more than maxDirectories directories, it merges the deepest directories
// into their parents.
type directories struct {
	counts map[string]*kvdpb.UndoCount
	// depth is the maximum number of separators in a directory name.
	depth int
}

func newDirectories() *directories {
	return &directories{counts: map[string]*kvdpb.UndoCount{}, depth: 16}
}

// cut returns the longest prefix of key that ends in a separator and has at most depth separators.
func cut(key string, depth int) string {
	end := 0
	for range depth {
		at := strings.IndexByte(key[end:], separator)
		if at < 0 {
			break
		}
		end += at + 1
	}
	return key[:end]
}

func (t *directories) add(key []byte, change kvdpb.UndoDifference_Change) {
	end := bytes.LastIndexByte(key, separator) + 1
	name := cut(string(key[:end]), t.depth)
	c := t.counts[name]
	if c == nil {
		c = &kvdpb.UndoCount{Directory: []byte(name)}
		t.counts[name] = c
		for len(t.counts) > maxDirectories && t.depth > 0 {
			t.counts, t.depth = t.shallower()
		}
		c = t.counts[cut(name, t.depth)]
	}
	count(c, change)
}

func count(c *kvdpb.UndoCount, change kvdpb.UndoDifference_Change) {
	switch change {
	case kvdpb.UndoDifference_BACK:
		c.Back++
	case kvdpb.UndoDifference_CHANGED:
		c.Changed++
	case kvdpb.UndoDifference_DELETED:
		c.Deleted++
	}
}

func sum(into, from *kvdpb.UndoCount) {
	into.Back += from.Back
	into.Changed += from.Changed
	into.Deleted += from.Deleted
}

func keysOf(c *kvdpb.UndoCount) int64 { return c.Back + c.Changed + c.Deleted }

// shallower returns the counts with the deepest directories merged into their parents, and the new
// depth.
func (t *directories) shallower() (map[string]*kvdpb.UndoCount, int) {
	deepest := 0
	for name := range t.counts {
		deepest = max(deepest, strings.Count(name, string(separator)))
	}
	depth := max(deepest-1, 0)
	counts := map[string]*kvdpb.UndoCount{}
	for name, c := range t.counts {
		name = cut(name, depth)
		if into := counts[name]; into != nil {
			sum(into, c)
			continue
		}
		counts[name] = &kvdpb.UndoCount{Directory: []byte(name), Back: c.Back, Changed: c.Changed, Deleted: c.Deleted}
	}
	return counts, depth
}

// lines returns the per-directory counts that the undo plan shows: at most directoryLines entries,
// sorted by name. To shorten the list, it merges directories into their parents. If that would
// leave too few entries, it lists the largest directories instead, and sums up the rest in one
// entry.
func (t *directories) lines() []*kvdpb.UndoCount {
	for len(t.counts) > directoryLines {
		counts, depth := t.shallower()
		if len(counts) < minDirectoryLines {
			break
		}
		t.counts, t.depth = counts, depth
	}
	var all []*kvdpb.UndoCount
	for _, c := range t.counts {
		all = append(all, c)
	}
	byName := func(a, b *kvdpb.UndoCount) int { return bytes.Compare(a.Directory, b.Directory) }
	var others *kvdpb.UndoCount
	if len(all) > directoryLines {
		slices.SortFunc(all, func(a, b *kvdpb.UndoCount) int { return cmp.Or(cmp.Compare(keysOf(b), keysOf(a)), byName(a, b)) })
		others = &kvdpb.UndoCount{Further: int64(len(all) - directoryLines + 1)}
		for _, c := range all[directoryLines-1:] {
			sum(others, c)
		}
		all = all[:directoryLines-1]
	}
	slices.SortFunc(all, byName)
	if others != nil {
		all = append(all, others)
	}
	return all
}
