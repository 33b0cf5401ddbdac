package crossshard

import (
	"fmt"
	"strings"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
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

// gapsKey is the gRPC trailer that lists where a snapshot without quorum may lack writes.
const gapsKey = "kvd-snapshot-gaps-bin"

// GapsTrailer encodes a snapshot's gaps as the trailer of its stream.
func GapsTrailer(gaps *kvdpb.SnapshotGaps) metadata.MD {
	b, err := proto.Marshal(gaps)
	if err != nil {
		return nil
	}
	return metadata.Pairs(gapsKey, string(b))
}

// ParseGaps reverses GapsTrailer. It returns nil if the server has sent no valid list.
func ParseGaps(trailer metadata.MD) *kvdpb.SnapshotGaps {
	values, gaps := trailer.Get(gapsKey), &kvdpb.SnapshotGaps{}
	if len(values) == 0 || proto.Unmarshal([]byte(values[0]), gaps) != nil {
		return nil
	}
	return gaps
}
