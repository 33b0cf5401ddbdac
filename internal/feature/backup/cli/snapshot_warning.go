package cli

import (
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// noQuorumSuffix ends the server's version string if a snapshot is saved without quorum.
	noQuorumSuffix  = "+one-member-without-majority"
	noQuorumWarning = "Warning: quorum is lost, and this snapshot may lack the latest writes. " +
		"Keep the data directories of all members. See docs/recovery.md.\n"
)

// describeDefect explains the defect that the server's version string reports, if any.
func describeDefect(version string) string {
	switch defect, revision := crossshard.ParseSnapshotDefect(version); defect {
	case crossshard.OmittedWrites:
		return fmt.Sprintf("it omits all writes after revision %d, because only a part of a later transaction has survived", revision)
	case crossshard.PartialTxn:
		return fmt.Sprintf("it contains only a part of a transaction after revision %d", revision)
	case crossshard.UncheckedTxns:
		return fmt.Sprintf("it may contain only a part of a transaction after revision %d, because the members cannot check older transactions", revision)
	}
	return ""
}

// describeGaps lists the key ranges in which a snapshot may lack writes. gaps is nil if a proxy
// has dropped the response's trailer.
func describeGaps(gaps *kvdpb.SnapshotGaps) string {
	if gaps == nil {
		return ""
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
