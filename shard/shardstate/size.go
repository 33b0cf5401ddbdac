package shardstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// ChunkBytes bounds a chunk, unless a single version is larger.
	ChunkBytes = 512 << 10
	// AheadPasses limits the passes of CopyAhead. A shard that is written faster than it is copied
	// is then frozen with more than one chunk left to copy.
	AheadPasses = 4
	// versionOverhead is the size of a version in bytes, excluding its key and value.
	versionOverhead = 32
)

// VersionBytes estimates the size of a version.
func VersionBytes(v *kvdpb.AbsorbedVersion) int {
	return len(v.GetKey()) + len(v.GetValue()) + len(v.GetEnded().GetValue()) + versionOverhead
}
