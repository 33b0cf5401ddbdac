// Package scratch checks that a file fits on a disk before a tool writes it, so that the tool fails
// early instead of filling the disk.
package scratch
