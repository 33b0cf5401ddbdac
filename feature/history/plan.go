package history

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// An undo of up to wholeKeys keys and wholeBytes bytes is written in one revision. A larger
	// undo is written in batches of partKeys keys, each in its own revision.
	wholeKeys  = 4000
	wholeBytes = 8 << 20
	partKeys   = 1000
	// By default, etcd accepts 128 operations and 1.5 MiB in a transaction.
	etcdKeys  = 128
	etcdBytes = 1 << 20

	// exampleCount is the number of example differences in a plan. Their values are truncated to
	// exampleBytes.
	exampleCount = 20
	exampleBytes = 512
	// noteKeys is the number of example keys in each of a plan's warnings and notes.
	noteKeys = 5
)

// Look returns the plan of an undo without writing anything.
func Look(ctx context.Context, store Store, req Request) (*kvdpb.UndoPlan, error) {
	newest, err := req.begin(ctx, store)
	if err != nil {
		return nil, err
	}
	s := newSurvey(&comparison{store: store, req: req, newest: newest})
	if err := s.run(ctx); err != nil {
		return nil, err
	}
	return s.plan(), nil
}

// Differences calls tell(d), in key order, for every key in the undo's plan (see [Look]). That
// includes the keys that the undo would skip.
func Differences(ctx context.Context, store Store, req Request, tell func(*Difference) error) error {
	newest, err := req.begin(ctx, store)
	if err != nil {
		return err
	}
	c := &comparison{store: store, req: req, newest: newest}
	for d, err := range c.differences(ctx) {
		if err == nil {
			err = tell(d)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// survey is a read-only pass over an undo that determines its size and its write order.
type survey struct {
	*comparison
	ownerGraph  *ownerGraph
	directories *directories
	// These fields measure the size of the undo:
	//   - keys and bytes: the number and total size of the keys that are not Kubernetes objects.
	//   - parts: how many transactions those keys need, if they do not fit in one.
	//   - objects: the number of Kubernetes objects, which get one revision each.
	keys, bytes, parts, objects int64
	last                        partSize
	// values is the total size of the restored values.
	values   int64
	examples map[kvdpb.UndoDifference_Change][]*kvdpb.UndoDifference
	notes    map[string]*kvdpb.UndoNote
	outlook  outlook
}

func newSurvey(c *comparison) *survey {
	s := &survey{
		comparison: c, ownerGraph: newOwnerGraph(), directories: newDirectories(),
		examples: map[kvdpb.UndoDifference_Change][]*kvdpb.UndoDifference{}, notes: map[string]*kvdpb.UndoNote{},
	}
	c.existing = func(o *object) {
		s.ownerGraph.markExisting(o)
		s.noteExisting(o)
	}
	c.changed = s.noteChanged
	return s
}

func (s *survey) run(ctx context.Context) error {
	for d, err := range s.differences(ctx) {
		if err != nil {
			return err
		}
		s.add(d)
		if err := s.ownerGraph.check(); err != nil {
			return err
		}
	}
	return nil
}

func (s *survey) add(d *Difference) {
	if d.Left != "" {
		s.note(d.Left, string(d.Key))
		return
	}
	change := d.change()
	s.directories.add(d.Key, change)
	s.values += int64(len(d.Then.GetValue()))
	if kept := s.examples[change]; len(kept) < exampleCount {
		s.examples[change] = append(kept, d.Message(exampleBytes))
	}
	o := d.object()
	if o == nil {
		s.keys++
		s.bytes += int64(d.size())
		if !s.last.take(d, s.limit(partKeys)) {
			s.parts++
		}
		return
	}
	s.objects++
	s.ownerGraph.add(d)
	s.noteWritten(d)
}

func (s *survey) note(text, key string) {
	n := s.notes[text]
	if n == nil {
		n = &kvdpb.UndoNote{Text: text}
		s.notes[text] = n
	}
	n.Keys++
	if len(n.Examples) < noteKeys {
		n.Examples = append(n.Examples, []byte(key))
	}
}

// whole reports whether all keys other than Kubernetes objects fit in one transaction.
func (s *survey) whole() bool {
	limit := s.limit(wholeKeys)
	return s.keys <= int64(limit.keys) && s.bytes <= int64(limit.bytes)
}

// limit returns the maximum size of a transaction that is to have up to the given number of keys.
func (s *survey) limit(keys int) partSize {
	if s.req.EtcdLimits {
		return partSize{etcdKeys, etcdBytes}
	}
	return partSize{keys, wholeBytes}
}

// revisions returns how many revisions the undo will use, assuming that no key changes in the
// meantime and no object was recreated.
func (s *survey) revisions() int64 {
	if s.whole() {
		return s.objects + min(s.keys, 1)
	}
	return s.objects + s.parts
}

// partSize is the size of the batch of keys that is being collected for one transaction.
type partSize struct{ keys, bytes int }

// take adds the key of d to the current batch and returns true. If the key does not fit within the
// limit or is the very first key, take starts a new batch with it and returns false.
func (r *partSize) take(d *Difference, limit partSize) (fits bool) {
	fits = r.keys > 0 && r.keys < limit.keys && r.bytes+d.size() <= limit.bytes
	if !fits {
		*r = partSize{}
	}
	r.keys++
	r.bytes += d.size()
	return fits
}

func (s *survey) plan() *kvdpb.UndoPlan {
	p := &kvdpb.UndoPlan{
		To: s.req.To, Until: s.req.Until, Total: &kvdpb.UndoCount{}, Directories: s.directories.lines(),
		Bytes: s.values, Revisions: s.revisions(), Examples: s.chosen(),
		WrittenByUndo: s.req.WrittenByUndo, NoKeys: !s.anyKey, OneKey: s.req.oneKey, HasRange: s.req.hasRange,
	}
	for _, c := range p.Directories {
		sum(p.Total, c)
	}
	p.Warnings, p.Terminating = s.warnings(), s.notes[warnCanceled].GetKeys()+s.notes[warnStalled].GetKeys()
	if namespace := s.outlook.namespace; namespace != nil && namespace.deleting {
		p.Terminating = 0 // the deletion continues, so another undo would not help
	}
	p.Left = s.notesOf(leftSince, leftLeased, leftReleased, leftLease, leftManagedPod, leftEphemeral, leftUnknown)
	return p
}

// notesOf returns the notes that have one of the texts.
func (s *survey) notesOf(texts ...string) (notes []*kvdpb.UndoNote) {
	for _, text := range texts {
		if n := s.notes[text]; n != nil {
			notes = append(notes, n)
		}
	}
	return notes
}

// chosen selects the example differences that the plan shows. It spreads them as evenly as possible
// over deleted, changed and recreated keys.
func (s *survey) chosen() (all []*kvdpb.UndoDifference) {
	for i := range exampleCount {
		for _, change := range []kvdpb.UndoDifference_Change{kvdpb.UndoDifference_DELETED, kvdpb.UndoDifference_CHANGED, kvdpb.UndoDifference_BACK} {
			if kept := s.examples[change]; i < len(kept) && len(all) < exampleCount {
				all = append(all, kept[i])
			}
		}
	}
	slices.SortFunc(all, func(a, b *kvdpb.UndoDifference) int { return bytes.Compare(a.Key, b.Key) })
	return all
}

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
