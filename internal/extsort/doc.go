// Package extsort sorts more rows than fit in memory. It fills one buffer while it writes another
// one out as a sorted run, and merges the runs at the end.
//
// All runs are in one file and are merged in one pass, so each row is written once. If space is
// limited, large values are compressed one by one, because a merge of compressed blocks would hold
// a block per run. Rows that fit in one buffer need no file. The sort is stable: rows with equal
// keys come out in the order in which they were added.
//
// Adding rows takes Options.Bytes of memory, unless a single row is larger. A merge takes
// Options.MergeBytes or 2 KiB per run, whichever is more, plus one key per run and one value.
//
// It must never leave a file behind, so the file is unlinked as soon as it is open.
package extsort
