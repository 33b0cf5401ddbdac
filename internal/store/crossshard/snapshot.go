package crossshard

import (
	"fmt"
	"strings"
)

// SnapshotDefect describes a flaw of a snapshot that was saved without quorum: after some revision,
// writes are missing or a transaction may be incomplete. The server appends the defect to the
// snapshot's version string, because that is the only text that etcdctl prints.
type SnapshotDefect string

// The defects, from the most to the least severe.
const (
	PartialTxn    SnapshotDefect = "has-partial-transaction-after-revision"
	UncheckedTxns SnapshotDefect = "may-have-partial-transaction-after-revision"
	OmittedWrites SnapshotDefect = "omits-writes-after-revision"
)

// Label formats the defect and its revision as a suffix for a version string, such as
// "-omits-writes-after-revision-7". The suffix is valid as the pre-release part of a semantic
// version.
func (d SnapshotDefect) Label(revision int64) string { return fmt.Sprintf("-%s-%d", d, revision) }

// ParseSnapshotDefect extracts the defect and its revision from a version string. It returns an
// empty defect if the version has none.
func ParseSnapshotDefect(version string) (_ SnapshotDefect, revision int64) {
	_, label, _ := strings.Cut(version, "-")
	for _, d := range []SnapshotDefect{PartialTxn, UncheckedTxns, OmittedWrites} {
		if _, err := fmt.Sscanf(label, string(d)+"-%d", &revision); err == nil {
			return d, revision
		}
	}
	return "", 0
}
