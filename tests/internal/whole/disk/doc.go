// Package disk is the in-memory file system of one simulated machine.
//
// It supports the Linux features that a member needs: directories, hard links, symbolic links and
// sparse files. It remembers every change that has not been synced, so that [Disk.LosePower] can
// undo the change. A power loss has these effects:
//
//   - A file keeps its unsynced writes up to a random point, and some sectors of the next write.
//     The later writes are lost.
//   - Creations, renames and deletions are durable only after a sync of their directory. The
//     unsynced ones are kept up to a random point, and the later ones are lost.
//
// Synced data is never lost or corrupted. The package is not safe for concurrent use. It needs no
// locks, because the simulator switches goroutines only when they block.
package disk
