// Package diskutil writes small files atomically and durably. After a crash a file has either its
// old or its new content, and a completed write survives a power loss.
//
// # MERGED internal base copyspace
//
// Package copyspace defines how much disk space a member gives to replica copies. The receiver of a
// copy and the scheduler share the definition, so that the scheduler plans no copy that its
// receiver must reject. It must never measure a disk itself.
//
// # MERGED internal disk fssize
//
// Package fssize measures the size and free space of file systems. It hides the platforms'
// different block units, and never counts the blocks that are reserved for root as free.
//
// # MERGED internal disk scratch
//
// Package scratch checks that a file fits on a disk before a tool writes it, so that the tool fails
// early instead of filling the disk.
package diskutil
