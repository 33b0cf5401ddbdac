package shardstate

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/version"
)

// PartnersRecord is the name of the local record that holds TxnTable.Partners.
var PartnersRecord = []byte("txn-partners")

func loadPartners(store localScanner) (*kvdpb.TxnPartners, error) {
	record := &kvdpb.TxnPartners{}
	if err := store.ScanLocal(PartnersRecord, func(_, value []byte) error { return proto.Unmarshal(value, record) }); err != nil {
		return nil, fmt.Errorf("read the partners of transactions: %w", err)
	}
	return record, nil
}

// ValidPartners returns s.Txns.Partners, or nil if an older release may have left commits out.
func (s *State) ValidPartners() *kvdpb.TxnPartners {
	if s.level < version.Level11 {
		return nil
	}
	return s.Txns.Partners
}

// AbsorbPartners adds the partners of the right shard when a merge completes.
func (s *State) AbsorbPartners() {
	seal := s.Absorbing.GetSeal()
	crossshard.MergePartners(s.Txns.Partners, cmp.Or(seal.GetPartners(), &kvdpb.TxnPartners{Others: seal.GetRevision()}))
}

// SeedPartners adds the record of partners to the initial records of a shard that takes over keys
// from the shard in store. If those keys are split off at a revision, the rest of the shard becomes
// a partner, because any earlier write may have changed both halves.
func (s *State) SeedPartners(store localScanner, splitAt int64, into map[string][]byte) error {
	record, err := loadPartners(store)
	if err != nil {
		return err
	}
	if splitAt != 0 {
		crossshard.MergePartners(record, &kvdpb.TxnPartners{Partners: []*kvdpb.TxnPartner{{Key: s.Span.Start, Last: splitAt}}})
	}
	into[string(PartnersRecord)], err = proto.Marshal(record)
	return err
}
