package cli

import (
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/internal/store/crossshard"
)

// snapshotWarning returns a warning if the server's version string marks a snapshot as saved
// without quorum. Otherwise it is empty.
func snapshotWarning(version string) string {
	if !strings.HasSuffix(version, "+one-member-without-majority") {
		return ""
	}
	detail := "may lack the latest writes"
	switch defect, revision := crossshard.ParseSnapshotDefect(version); defect {
	case crossshard.OmittedWrites:
		detail = fmt.Sprintf("omits all writes after revision %d, because the member has only a part of a later transaction", revision)
	case crossshard.PartialTxn:
		detail = fmt.Sprintf("contains only a part of a transaction after revision %d", revision)
	case crossshard.UncheckedTxns:
		detail = fmt.Sprintf("may contain only a part of a transaction after revision %d, because the member was still catching up", revision)
	}
	return "the member has no quorum, and this snapshot " + detail +
		". Save a snapshot from each surviving member, and prefer the former leader's. See docs/recovery.md."
}
