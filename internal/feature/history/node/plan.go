package node

import (
	"bytes"
	"context"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// An undo of up to wholeKeys keys and wholeBytes bytes is written in one revision. A larger
	// undo is written in batches of partKeys keys, each in its own revision.
	wholeKeys  = 4000
	wholeBytes = 8 << 20
	partKeys   = 1000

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
	// hasNamespace is set if the requested namespace will exist after the undo.
	hasNamespace bool
}

func newSurvey(c *comparison) *survey {
	s := &survey{
		comparison: c, ownerGraph: newOwnerGraph(), directories: newDirectories(),
		examples: map[kvdpb.UndoDifference_Change][]*kvdpb.UndoDifference{}, notes: map[string]*kvdpb.UndoNote{},
	}
	c.existing = func(o *object) {
		s.ownerGraph.markExisting(o)
		s.hasNamespace = s.hasNamespace || o.isNamespace(c.req.Namespace)
	}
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
		if !s.last.take(d, partKeys) {
			s.parts++
		}
		return
	}
	s.objects++
	s.ownerGraph.add(d)
	if d.then != nil && d.then.deleting {
		s.note(warnDeleting, string(d.Key))
	}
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
func (s *survey) whole() bool { return s.keys <= wholeKeys && s.bytes <= wholeBytes }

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

// take adds the key of d to the current batch and returns true. The parameter "keys" is the maximum
// number of keys per batch. If the key does not fit or is the very first key, take starts a new
// batch with it and returns false.
func (r *partSize) take(d *Difference, keys int) (fits bool) {
	fits = r.keys > 0 && r.keys < keys && r.bytes+d.size() <= wholeBytes
	if !fits {
		*r = partSize{}
	}
	r.keys++
	r.bytes += d.size()
	return fits
}

const (
	warnDeleting  = "already being deleted at that time: Kubernetes will finish the deletion, so choose an earlier time"
	warnOrphan    = "owned by an object that is not among these keys: unless the owner exists elsewhere, Kubernetes deletes its dependents"
	warnNamespace = "the namespace itself is not among these keys: undo a shorter prefix, or create the namespace"
)

func (s *survey) plan() *kvdpb.UndoPlan {
	p := &kvdpb.UndoPlan{
		To: s.req.To, Until: s.req.Until, Total: &kvdpb.UndoCount{}, Directories: s.directories.lines(),
		Bytes: s.values, Revisions: s.revisions(), Examples: s.chosen(),
		WrittenByUndo: s.req.WrittenByUndo, NoKeys: !s.anyKey, OneKey: s.req.oneKey, HasRange: s.req.hasRange,
	}
	for _, c := range p.Directories {
		sum(p.Total, c)
	}
	for _, key := range s.ownerGraph.orphans() {
		s.note(warnOrphan, key)
	}
	if s.req.Namespace != "" && s.objects > 0 && !s.hasNamespace {
		p.Warnings = append(p.Warnings, &kvdpb.UndoNote{Text: warnNamespace})
	}
	for _, text := range []string{warnDeleting, warnOrphan} {
		if n := s.notes[text]; n != nil {
			p.Warnings = append(p.Warnings, n)
		}
	}
	for _, text := range []string{leftSince, leftLeased, leftReleased, leftLease, leftManagedPod, leftEphemeral, leftUnknown} {
		if n := s.notes[text]; n != nil {
			p.Left = append(p.Left, n)
		}
	}
	return p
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
