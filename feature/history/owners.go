package history

import (
	"errors"
	"hash/maphash"
	"slices"
	"strings"
)

const (
	// maxObjects and maxOwned limit the memory of an ownerGraph to about 100 MB.
	maxObjects = 1 << 21
	maxOwned   = 1 << 18
	// maxLevels limits the depth of the Kubernetes owner chains whose write order is enforced. For
	// example, the pod of a CronJob has depth 2 (CronJob, Job, Pod).
	maxLevels = 8
)

// ErrTooManyObjects means that an undo has too many Kubernetes objects to order them in memory.
var ErrTooManyObjects = errors.New("too many Kubernetes objects for one undo: undo a longer prefix, or one namespace")

// ownerGraph is the graph of owner references between Kubernetes objects, keyed by hashes of their
// UIDs.
type ownerGraph struct {
	seed maphash.Seed
	// existing holds the objects that will exist after the undo.
	existing map[uint64]struct{}
	// owned holds the objects that the undo changes and that have owner references.
	owned map[uint64]*dependent
	// namespaces is set if the undo restores a namespace. Namespaces are written after all other
	// objects.
	namespaces bool
	// first and last are the lowest and the highest level.
	first, last int
}

type dependent struct {
	key    string
	owners []uint64
	level  int
	// back is true if the undo restores the object, and false if the undo deletes it.
	back bool
}

func newOwnerGraph() *ownerGraph {
	return &ownerGraph{seed: maphash.MakeSeed(), existing: map[uint64]struct{}{}, owned: map[uint64]*dependent{}}
}

func (f *ownerGraph) id(uid string) uint64 { return maphash.String(f.seed, strings.ToLower(uid)) }

func (f *ownerGraph) markExisting(o *object) {
	if o.uid != "" {
		f.existing[f.id(o.uid)] = struct{}{}
	}
}

// add records an object that the undo writes or deletes.
func (f *ownerGraph) add(d *Difference) {
	o := d.object()
	f.namespaces = f.namespaces || d.restoresNamespace()
	f.first, f.last = min(f.first, d.fixedLevel()), max(f.last, d.fixedLevel())
	if o.uid == "" || len(o.owners) == 0 {
		return
	}
	r := &dependent{key: string(d.Key), level: 1, back: d.Then != nil}
	for _, owner := range o.owners {
		r.owners = append(r.owners, f.id(owner))
	}
	f.owned[f.id(o.uid)] = r
}

func (f *ownerGraph) check() error {
	if len(f.existing) > maxObjects || len(f.owned) > maxOwned {
		return ErrTooManyObjects
	}
	return nil
}

// restoresNamespace reports whether d restores a deleted Kubernetes namespace. Namespaces are
// written last, because as long as a namespace is missing, controllers cannot recreate the objects
// that the undo is about to restore in it.
func (d *Difference) restoresNamespace() bool {
	return d.Now == nil && d.then.is(kindNamespace)
}

// fixedLevel returns the level of an object that has no known owners.
//
// A terminating namespace precedes all other objects, because Kubernetes deletes whatever is
// restored in it. The owner references of an encrypted object are unreadable, so the usual order of
// ownership applies: custom resources, built-in ones, those that controllers create, and pods.
func (d *Difference) fixedLevel() int {
	switch o := d.object(); {
	case d.cancels && o.is(kindNamespace):
		return -1
	case !o.encrypted || o.kind == "" && o.group != "":
		return 0
	case o.is(kindPod):
		return 3
	case o.group != "":
		return 2
	}
	return 1
}

// arrange computes the write order. It gives every object a higher level number than its owners,
// and the undo writes the levels in ascending order.
func (f *ownerGraph) arrange() {
	for moved := true; moved; {
		moved = false
		for _, r := range f.owned {
			for _, id := range r.owners {
				// Kubernetes owner references can form a cycle. The loop still ends in that case,
				// because no level rises above maxLevels.
				if owner := f.owned[id]; owner != nil && owner.level >= r.level && r.level < maxLevels {
					r.level, moved = min(owner.level+1, maxLevels), true
				}
			}
		}
	}
	for _, r := range f.owned {
		f.last = max(f.last, r.level)
	}
	if f.namespaces {
		f.last++
	}
}

// level returns a Kubernetes object's position in the order in which the undo writes objects.
// A restored namespace comes last.
func (f *ownerGraph) level(d *Difference) int {
	if d.restoresNamespace() {
		return f.last
	}
	if o := d.object(); o.uid != "" && d.fixedLevel() == 0 {
		if r := f.owned[f.id(o.uid)]; r != nil {
			return r.level
		}
	}
	return d.fixedLevel()
}

// orphans returns the sorted keys of the restored objects that will have no existing owner after
// the undo.
func (f *ownerGraph) orphans() (keys []string) {
	for _, r := range f.owned {
		if r.back && !f.hasOwner(r) {
			keys = append(keys, r.key)
		}
	}
	slices.Sort(keys)
	return keys
}

func (f *ownerGraph) hasOwner(r *dependent) bool {
	for _, id := range r.owners {
		if _, markExisting := f.existing[id]; markExisting {
			return true
		}
	}
	return false
}
