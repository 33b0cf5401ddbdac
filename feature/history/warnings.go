package history

import (
	"cmp"
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Warnings about what Kubernetes does after an undo, and about what an undo cannot restore.
const (
	warnNamespace   = "the namespace itself is not among these keys: undo a shorter prefix, or create the namespace"
	warnTerminating = "the namespace is being deleted, and this undo does not cancel that: Kubernetes will delete the objects again, " +
		"so undo to an earlier time"
	warnCanceled = "being deleted by Kubernetes: the undo cancels the deletion, " +
		"but Kubernetes may delete more objects for a few seconds, so check the result"
	warnEncrypted = "encrypted and changed, so Kubernetes may be deleting them: " +
		"to cancel that, revert them with an undo that is not limited to deleted keys"
	warnStalled  = "without Pods since the namespace's deletion began: the undo recreates these objects, so that Kubernetes starts new Pods"
	warnStuck    = "without Pods since the namespace's deletion began: if Kubernetes starts no new Pods, restart kube-controller-manager"
	warnDeleting = "already being deleted at that time: Kubernetes will finish the deletion, so choose an earlier time"
	warnOrphan   = "owned by an object that is not among these keys: unless the owner exists elsewhere, Kubernetes deletes its dependents"

	warnVolume          = "the volume of claim %s/%s is gone for good: its reclaim policy is %s, and an undo cannot restore its data"
	warnMoreVolumes     = "further volumes that are gone for good"
	warnEncryptedVolume = "encrypted volumes of any namespace that were deleted: their data is gone for good unless their reclaim policy was Retain"
	warnClaims          = "claims whose volumes are not among these keys: check that the volumes still exist"

	// maxVolumes is the number of lost volumes that get a warning of their own.
	maxVolumes = 100
)

// outlook holds the facts on which a plan's warnings depend, besides its notes.
type outlook struct {
	// namespace is the requested namespace as it will be after the undo, or nil.
	namespace *object
	// cancelsNamespace is set if the undo cancels the deletion of a namespace.
	cancelsNamespace bool
	// hasVolumes is set if the selected keys include a PersistentVolume.
	hasVolumes bool
	// lostVolumes holds the texts of the notes about single volumes.
	lostVolumes []string
}

// noteExisting records an object that will exist after the undo.
func (s *survey) noteExisting(o *object) {
	if o.isNamespace(s.req.Namespace) {
		s.outlook.namespace = o
	}
	s.outlook.hasVolumes = s.outlook.hasVolumes || o.is(kindVolume)
}

// noteWritten records an object that the undo writes.
func (s *survey) noteWritten(d *Difference) {
	switch {
	case d.cancels:
		s.note(warnCanceled, string(d.Key))
		s.outlook.cancelsNamespace = s.outlook.cancelsNamespace || d.then.is(kindNamespace)
	case d.stalled:
		s.note(warnStalled, string(d.Key))
	case d.then != nil && d.then.deleting:
		s.note(warnDeleting, string(d.Key))
	case d.Now == nil && d.then.is(kindClaim):
		s.note(warnClaims, string(d.Key))
	}
}

// noteChanged records a key that has changed, whether or not the undo covers it.
func (s *survey) noteChanged(d *Difference) {
	switch {
	case d.then.is(kindVolume):
		s.outlook.hasVolumes = true
		s.noteVolume(d)
	case d.stuck:
		s.note(warnStuck, string(d.Key))
	case s.req.DeletedOnly && d.then != nil && d.now != nil && d.now.encrypted && d.now.namespace == s.req.Namespace && d.now.managed() == "":
		s.note(warnEncrypted, string(d.Key))
	}
}

// noteVolume warns of a volume whose data Kubernetes has deleted, or is deleting. That happens as
// soon as its claim is gone, unless its reclaim policy is Retain.
func (s *survey) noteVolume(d *Difference) {
	was, last := d.then.volume, cmp.Or(d.now, d.then).volume
	released := d.now == nil || last.phase == "Released" || last.phase == "Failed" || last.claimName == ""
	switch {
	case d.then.encrypted && d.now == nil:
		s.note(warnEncryptedVolume, string(d.Key))
	case was.claimName == "" || !released || last.reclaimPolicy == "Retain" || last.reclaimPolicy == "":
	case s.req.Namespace != "" && was.claimNamespace != s.req.Namespace:
	case len(s.outlook.lostVolumes) < maxVolumes:
		text := fmt.Sprintf(warnVolume, was.claimNamespace, was.claimName, last.reclaimPolicy)
		if s.notes[text] == nil {
			s.outlook.lostVolumes = append(s.outlook.lostVolumes, text)
		}
		s.note(text, string(d.Key))
	default:
		s.note(warnMoreVolumes, string(d.Key))
	}
}

// warnings returns the warnings of the plan. The survey must be complete.
func (s *survey) warnings() (all []*kvdpb.UndoNote) {
	for _, key := range s.ownerGraph.orphans() {
		s.note(warnOrphan, key)
	}
	switch namespace := s.outlook.namespace; {
	case s.req.Namespace == "":
	case namespace == nil && s.objects > 0:
		all = append(all, &kvdpb.UndoNote{Text: warnNamespace})
	case namespace != nil && namespace.deleting:
		all = append(all, &kvdpb.UndoNote{Text: warnTerminating})
	}
	if !s.outlook.cancelsNamespace {
		delete(s.notes, warnEncrypted)
	}
	if s.outlook.hasVolumes {
		delete(s.notes, warnClaims)
	}
	all = append(all, s.notesOf(warnCanceled, warnStalled, warnStuck, warnEncrypted, warnDeleting, warnOrphan)...)
	return append(all, s.notesOf(append(s.outlook.lostVolumes, warnMoreVolumes, warnEncryptedVolume, warnClaims)...)...)
}
