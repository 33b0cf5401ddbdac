// Package fssize measures the size and free space of file systems. It hides the platforms'
// different block units, and never counts the blocks that are reserved for root as free.
package fssize
