// Package diskutil writes small files safely, and determines how much fits on a disk.
//
// After a crash, a file from [WriteAtomically] has either its old or its new content. A completed
// write survives a power loss.
//
// [DiskSizeOf] hides the platforms' different block units, and never counts the blocks that are
// reserved for root as free.
//
// [CopyMargin] and [SmallCopyBytes] define how much disk space a member gives to replica copies,
// and must never measure a disk. The receiver of a copy and the scheduler share this definition, so
// that the scheduler plans no copy that its receiver must reject.
package diskutil
