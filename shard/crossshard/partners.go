package crossshard

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A Raft log shows only a shard's recent commits. Each store therefore also records when its shard
// has last committed together with each other shard (kvdpb.TxnPartners). That proves that an idle
// shard has not missed a commit, however old its last write is.
//
// Invariant: if a store has applied a commit with a participant, its record has a partner with that
// key whose last revision is at least the commit's, and whose gap does not contain the commit.
// Otherwise the commit is at or below the record's field Others.
//
// Older releases do not write the record. They apply only commits from before the cluster has
// reached level 11, and a shard's log has those before it reaches that level itself. So the record
// is valid between two replicas that have both applied level 11.

// maxPartners bounds the record, which is rewritten with each commit.
const maxPartners = 128

// AddPartners adds the participants of a commit to a shard's record.
func AddPartners(record *kvdpb.TxnPartners, part *kvdpb.Prepared) {
	first, last := part.Staged.GetFirstRevision(), part.Staged.GetLastRevision()
	add := func(other Participant) {
		if bytes.Equal(other.Key, part.Anchor) {
			return
		}
		p := partnerOf(record, other.Key)
		// Keep a long gap until it is as old as it is long. The log probably begins within it.
		if first-p.Last > p.GapEnd-p.GapStart-(first-p.GapEnd) {
			p.GapStart, p.GapEnd = p.Last, first
		}
		p.Last = last
	}
	for _, span := range part.Participants {
		add(Participant{Key: span.GetStart()})
	}
	walkLogged(part.PackedParticipants, add)
	trimPartners(record)
}

// MergePartners adds the record of another shard, whose keys this shard takes over.
func MergePartners(record, other *kvdpb.TxnPartners) {
	record.Others = max(record.Others, other.Others)
	for _, o := range other.Partners {
		p := partnerOf(record, o.Key)
		p.Last, p.GapStart, p.GapEnd = max(p.Last, o.Last), 0, 0
	}
	trimPartners(record)
}

func partnerOf(record *kvdpb.TxnPartners, key []byte) *kvdpb.TxnPartner {
	i, found := slices.BinarySearchFunc(record.Partners, key, func(p *kvdpb.TxnPartner, key []byte) int { return bytes.Compare(p.Key, key) })
	if !found {
		record.Partners = slices.Insert(record.Partners, i, &kvdpb.TxnPartner{Key: bytes.Clone(key)})
	}
	return record.Partners[i]
}

func trimPartners(record *kvdpb.TxnPartners) {
	for len(record.Partners) > maxPartners {
		oldest := slices.MinFunc(record.Partners, func(a, b *kvdpb.TxnPartner) int { return cmp.Compare(a.Last, b.Last) })
		record.Others = max(record.Others, oldest.Last)
		record.Partners = slices.DeleteFunc(record.Partners, func(p *kvdpb.TxnPartner) bool { return p.Last <= record.Others })
	}
}

// lastSharedUpTo returns an upper bound for the revisions up to limit that a partner has shared.
func lastSharedUpTo(p *kvdpb.TxnPartner, limit int64) int64 {
	if p.GapEnd > limit {
		return min(p.GapStart, limit)
	}
	return min(p.Last, limit)
}
