package etcdfile

import (
	"encoding/binary"
	"fmt"
	"math"
)

// Buckets of etcd v3.7's schema.
const (
	BucketKey            = "key"
	BucketMeta           = "meta"
	BucketLease          = "lease"
	BucketAlarm          = "alarm"
	BucketCluster        = "cluster"
	BucketMembers        = "members"
	BucketMembersRemoved = "members_removed"
	BucketAuth           = "auth"
	BucketAuthUsers      = "authUsers"
	BucketAuthRoles      = "authRoles"
)

var buckets = []string{
	BucketKey, BucketMeta, BucketLease, BucketAlarm, BucketCluster, BucketMembers, BucketMembersRemoved,
	BucketAuth, BucketAuthUsers, BucketAuthRoles,
}

// These are the keys that etcd uses in the meta, cluster and auth buckets.
const (
	metaScheduledCompact = "scheduledCompactRev"
	metaFinishedCompact  = "finishedCompactRev"
	metaConsistentIndex  = "consistent_index"
	metaTerm             = "term"
	metaConfState        = "confState"
	metaStorageVersion   = "storageVersion"
	clusterVersionKey    = "clusterVersion"
	authEnabledKey       = "authEnabled"
	authRevisionKey      = "authRevision"
)

// StorageVersion is the newest version of etcd's schema that a Reader reads.
const StorageVersion = "3.7.0"

// writtenVersion is the storage and cluster version that a Writer records. etcd 3.4 to 3.7 all
// start from such a file, whereas etcd 3.6 rejects version 3.7. The two versions share a schema.
const writtenVersion = "3.6.0"

const (
	// revisionLen is the length of an encoded revision in bytes. A deletion appends tombstoneMark.
	revisionLen   = 8 + 1 + 8
	tombstoneMark = 't'
)

// Revision identifies one change in the store's history. Its encoding is the row key in the bucket
// "key".
type Revision struct {
	Main, Sub int64
	Tombstone bool
}

// AppendRevision appends the encoding of a revision.
func AppendRevision(dst []byte, r Revision) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(r.Main))
	dst = append(dst, '_')
	dst = binary.BigEndian.AppendUint64(dst, uint64(r.Sub))
	if r.Tombstone {
		dst = append(dst, tombstoneMark)
	}
	return dst
}

// ParseRevision decodes a row key of the bucket "key".
func ParseRevision(b []byte) (Revision, error) {
	marked := len(b) == revisionLen+1 && b[revisionLen] == tombstoneMark
	if (len(b) != revisionLen && !marked) || b[8] != '_' {
		return Revision{}, fmt.Errorf("%w: %x is not a valid revision", ErrCorrupt, short(b))
	}
	main, sub := binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[9:])
	if main > math.MaxInt64 || sub > math.MaxInt64 {
		return Revision{}, fmt.Errorf("%w: revision %x is negative", ErrCorrupt, b)
	}
	return Revision{Main: int64(main), Sub: int64(sub), Tombstone: marked}, nil
}

// short truncates bytes for use in an error message.
func short(b []byte) []byte { return b[:min(len(b), 32)] }
