package etcddir

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// entry is a log entry. At most one of its parts is set.
type entry struct {
	position
	// request is an encoded InternalRaftRequest that the replay applies.
	request []byte
	// cluster is a request that changes the cluster version or a member's attributes.
	cluster *pb.InternalRaftRequest
	change  *raftpb.ConfChange
	v2      *v2Request
}

// The field numbers of InternalRaftRequest. etcd 3.7 no longer declares the first.
const (
	fieldV2             = 2
	fieldClusterVersion = 1300
	fieldMemberAttrs    = 1301
	fieldDowngradeInfo  = 1302
)

func parseEntry(raw *raftpb.Entry) (entry, error) {
	e := entry{position: position{raw.GetTerm(), raw.GetIndex()}}
	switch {
	case raw.GetType() == raftpb.EntryConfChange:
		e.change = &raftpb.ConfChange{}
		return e, proto.Unmarshal(raw.Data, e.change)
	case raw.GetType() != raftpb.EntryNormal:
		return e, fmt.Errorf("unsupported type %s", raw.GetType())
	}
	var v2 []byte
	var hasPath, aboutCluster bool
	err := eachField(raw.Data, func(field protowire.Number, value []byte, _ uint64) {
		switch field {
		case fieldV2:
			v2 = value
		case v2Path:
			hasPath = true
		case fieldClusterVersion, fieldMemberAttrs, fieldDowngradeInfo:
			aboutCluster = true
		}
	})
	switch {
	case err != nil:
	case v2 != nil && hasPath: // the entry itself is the v2 request, and the field is its method
		e.v2, err = parseV2Request(raw.Data)
	case v2 != nil:
		e.v2, err = parseV2Request(v2)
	case aboutCluster:
		e.cluster = &pb.InternalRaftRequest{}
		err = proto.Unmarshal(raw.Data, e.cluster)
	case len(raw.Data) > 0:
		e.request = raw.Data
	}
	return e, err
}

// eachField calls fn with the bytes or the number in each field of a protobuf message.
func eachField(message []byte, fn func(field protowire.Number, value []byte, number uint64)) error {
	for len(message) > 0 {
		field, kind, length := protowire.ConsumeField(message)
		if length < 0 {
			return protowire.ParseError(length)
		}
		_, _, tag := protowire.ConsumeTag(message)
		switch kind {
		case protowire.BytesType:
			value, _ := protowire.ConsumeBytes(message[tag:])
			fn(field, value, 0)
		case protowire.VarintType:
			number, _ := protowire.ConsumeVarint(message[tag:])
			fn(field, nil, number)
		}
		message = message[length:]
	}
	return nil
}
