package diskutil

import "errors"

// ErrNoSpaceForCopy means that a copy does not fit on the receiver's disk. Members report its text
// to the scheduler, so the text must not change.
var ErrNoSpaceForCopy = errors.New("not enough disk space for the copy")

// SmallCopyBytes is the size up to which a copy takes no more space than one ordinary write.
const SmallCopyBytes = 1 << 20

// CopyMargin returns the distance that copies keep from a disk's reserve, for the writes that run
// meanwhile.
func CopyMargin(reserve int64) int64 { return max(reserve/4, SmallCopyBytes) }
