package history

import (
	"cmp"
	"errors"
	"iter"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Version is what the search for a deletion needs to know about one version of a key.
type Version struct {
	Revision                        int64
	deleted, terminating, encrypted bool
}

// VersionOf summarizes a version of a key, which must include its value.
func VersionOf(key []byte, v *kvdpb.HistoryVersion) Version {
	o := cmp.Or(parseObject(key, v.Value), &object{})
	return Version{Revision: v.Moment.GetRevision(), deleted: v.Deleted, terminating: o.deleting, encrypted: o.encrypted}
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
	// An encrypted namespace does not show which write marked it for deletion. But Kubernetes then
	// deletes its default service account for good, and only afterwards writes the namespace again.
	account, accountErr := FindDeletion(versions, []byte(registry+"serviceaccounts/"+namespace+"/default"))
	switch {
	case errors.Is(accountErr, ErrNoDeletion) || accountErr == nil && account.Over && (err != nil || !found.Over):
		return found, err
	case accountErr != nil:
		return found, accountErr
	}
	found = Deletion{Over: account.Over}
	for v, err := range versions(key) {
		switch {
		case err != nil:
			return found, err
		case found.Began != 0 && !v.deleted:
			return found, nil
		case v.Revision <= account.Began:
			found.Began = v.Revision
		}
	}
	return found, ErrDeletionTooOld
}
