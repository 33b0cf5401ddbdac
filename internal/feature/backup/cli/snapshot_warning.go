package cli

import (
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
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
		detail = fmt.Sprintf("omits all writes after revision %d, because only a part of a later transaction has survived", revision)
	case crossshard.PartialTxn:
		detail = fmt.Sprintf("contains only a part of a transaction after revision %d", revision)
	case crossshard.UncheckedTxns:
		detail = fmt.Sprintf("may contain only a part of a transaction after revision %d, because the members cannot check older transactions", revision)
	}
	return "quorum is lost, and this snapshot " + detail + ". Keep the data directories of all members. See docs/recovery.md."
}

// describeGaps lists the key ranges in which a snapshot may lack writes. gaps is nil if the server
// runs an older release.
func describeGaps(gaps *kvdpb.SnapshotGaps) string {
	if gaps == nil {
		return "The snapshot has only this member's replicas. Save one from each surviving member, and prefer the former leader's.\n"
	}
	var text strings.Builder
	fmt.Fprintf(&text, "Shards that may lack acknowledged writes: %d of %d\n", gaps.Total, gaps.Shards)
	for _, g := range gaps.Gaps {
		fmt.Fprintf(&text, "  shard %d, %s to %s: writes after revision %d\n",
			g.Shard, showBound(g.Keys.GetStart(), "start"), showBound(g.Keys.GetEnd(), "end"), g.Revision)
	}
	if more := int(gaps.Total) - len(gaps.Gaps); more > 0 {
		fmt.Fprintf(&text, "  and %d more, which the member's log lists\n", more)
	}
	return text.String()
}

// showBound formats an encoded key that bounds a shard. open names a missing bound.
func showBound(encoded []byte, open string) string {
	if key, user := keyspace.UserKey(encoded); user {
		return output.Bound(key, false, open)
	}
	name, internal := keyspace.InternalName(encoded)
	return output.Bound(name, internal, open)
}
