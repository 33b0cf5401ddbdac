package shardstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// ChunkBytes bounds the data that a merge copies in one raft command (chunk), unless a single
	// key version is larger.
	ChunkBytes = 512 << 10
	// AheadPasses limits the copy passes that a merge makes while the right shard is still serving
	// (Replica.CopyAhead). If that shard is written faster than it is copied, it is frozen after
	// these passes with more than one chunk left to copy.
	AheadPasses = 4
	// versionOverhead is the size of a version in bytes, excluding its key and value.
	versionOverhead = 32
)

// VersionBytes estimates the size of a version.
func VersionBytes(v *kvdpb.AbsorbedVersion) int {
	return len(v.GetKey()) + len(v.GetValue()) + len(v.GetEnded().GetValue()) + versionOverhead
}
