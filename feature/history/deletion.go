package history

import (
	"cmp"
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Version is what the search for a deletion needs to know about one version of a key.
type Version struct {
	Revision                        int64
	deleted, terminating, encrypted bool
	size                            int
}

// VersionOf summarizes a version of a key, which must include its value.
func VersionOf(key []byte, v *kvdpb.HistoryVersion) Version {
	o := cmp.Or(parseObject(key, v.Value), &object{})
	return Version{Revision: v.Moment.GetRevision(), deleted: v.Deleted, terminating: o.deleting, encrypted: o.encrypted, size: len(v.Value)}
}

// Versions iterates over the known versions of a key, newest first. It stops after an error.
type Versions func(key []byte) iter.Seq2[Version, error]

// Deletion describes the most recent deletion of a key.
type Deletion struct {
	// Began is the revision that deleted the key, or that marked a Kubernetes object for deletion.
	Began int64
	// Over is set if the key has since been created again, or its deletion was canceled.
	Over bool
	// encrypted is set if the key held an encrypted Kubernetes object, so that the deletion may
	// have begun earlier.
	encrypted bool
}

var (
	// ErrNoDeletion means that the history shows no deletion of a key.
	ErrNoDeletion = errors.New("the history shows no deletion")
	// ErrDeletionTooOld means that the history does not have the key's state before its deletion.
	ErrDeletionTooOld = errors.New("the history does not reach back to the start of the deletion")
)

// FindDeletion returns the most recent deletion of a key.
func FindDeletion(versions Versions, key []byte) (found Deletion, _ error) {
	for v, err := range versions(key) {
		found.encrypted = v.encrypted
		switch {
		case err != nil:
			return found, err
		case v.deleted || v.terminating:
			found.Began = v.Revision
		case found.Began != 0:
			return found, nil
		default:
			found.Over = true
		}
	}
	if found.Began != 0 {
		return found, ErrDeletionTooOld
	}
	return found, ErrNoDeletion
}

// FindNamespaceDeletion returns the most recent deletion of a Kubernetes namespace. prefix selects
// the keys of the undo, and so identifies the API server's prefix.
func FindNamespaceDeletion(versions Versions, prefix []byte, namespace string) (Deletion, error) {
	registry, _ := cutRegistry(strings.TrimSuffix(string(prefix), "/") + "/")
	if registry == "/" {
		registry = DefaultRegistry
	}
	key := []byte(registry + "namespaces/" + namespace)
	found, err := FindDeletion(versions, key)
	if !found.encrypted || err != nil && !errors.Is(err, ErrNoDeletion) {
		return found, err
	}
	var newer []Version
	for v, err := range versions(key) {
		if err != nil {
			return found, err
		}
		if v.deleted && v.Revision < found.Began {
			break // the versions before this one belong to an earlier namespace
		}
		if n := len(newer); n >= 2 && beginsDeletion(v, newer[n-1], newer[n-2]) {
			marked := newer[n-1]
			canceled := slices.ContainsFunc(newer[:n-1], func(v Version) bool { return !v.deleted && v.size < marked.size+minConditionBytes })
			if canceled && !found.Over {
				break // the key was deleted later in another way
			}
			return Deletion{Began: marked.Revision, Over: canceled || found.Over && found.Began > marked.Revision}, nil
		}
		newer = append(newer, v)
	}
	return found, err
}

const (
	// maxMarkBytes is how much a deletion timestamp and the phase Terminating add to a namespace,
	// including a cipher's padding.
	maxMarkBytes = 64
	// minConditionBytes is the least size of the five conditions in which the namespace controller
	// reports the progress of a deletion.
	minConditionBytes = 600
)

// beginsDeletion reports whether three consecutive versions of an encrypted namespace are the start
// of its deletion. Only their sizes show that: the API server marks the namespace, and a few
// seconds later the namespace controller adds its conditions.
func beginsDeletion(active, marked, reported Version) bool {
	mark := marked.size - active.size
	return !active.deleted && mark >= 0 && mark <= maxMarkBytes && reported.size-marked.size >= minConditionBytes
}
