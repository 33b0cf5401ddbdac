// Package extsort sorts more rows than fit in memory. It fills one buffer while it writes another
// one out as a sorted run, and merges the runs at the end.
//
// All runs are in one file and are merged in one pass, so each row is written once, and the file is
// hardly larger than the rows. The sort is stable: rows with equal keys come out in the order in
// which they were added.
//
// Adding rows takes Options.Bytes of memory, unless a single row is larger. A merge takes
// Options.MergeBytes or 2 KiB per run, whichever is more, plus one key per run and one value.
//
// It must never leave a file behind. Close removes the file, and in case of a crash the caller
// empties the directory at the next start.
package extsort
