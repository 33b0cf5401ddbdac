package shardstate

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RestoredRecords returns the initial local records of a shard that is restored from a snapshot
// file. They depend only on the arguments, so all replicas start with the same state. revision is
// the restored cluster's initial revision, and every later write gets a larger one.
func RestoredRecords(d *kvdpb.Descriptor, revision int64) (map[string][]byte, error) {
	s := State{Desc: d, Span: SpanOf(d), LastRevision: revision}
	record, err := s.Record()
	if err != nil {
		return nil, err
	}
	return map[string][]byte{
		string(StateRecord):    record,
		string(ProgressRecord): s.AppendProgress(nil),
	}, nil
}

// RestoredLease returns the local record of a lease from a snapshot file, for the shard that holds
// the lease's key. The lease's spans must cover all user keys that are attached to it.
func RestoredLease(l *kvdpb.LeaseRecord) (name, record []byte, err error) {
	record, err = proto.MarshalOptions{Deterministic: true}.Marshal(l)
	if err != nil {
		return nil, nil, fmt.Errorf("encode lease: %w", err)
	}
	return leaseRecord(l.GetId()), record, nil
}
