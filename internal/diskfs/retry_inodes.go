package diskfs

import "golang.org/x/sys/unix"

const (
	// minInodes is the number of free inodes below which a disk counts as out of inodes. That many
	// inodes are enough for a flush or a new store. The margin also keeps the result from flapping
	// when the member frees a few inodes by deleting its own files.
	minInodes = 16
	// minBlocks is the number of free blocks below which a disk counts as full rather than out of
	// inodes. The distinction is needed because some file systems derive their free inodes from
	// their free blocks, so a full disk also reports no free inodes.
	minBlocks = 256
)

// OutOfInodes reports whether the disk of a directory has free space but almost no free inodes.
func OutOfInodes(dir string) bool {
	var st unix.Statfs_t
	return unix.Statfs(dir, &st) == nil && st.Files > 0 && st.Ffree < minInodes && st.Bavail >= minBlocks
}
