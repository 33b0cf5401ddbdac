package fssize

// Size is the total and free space of a file system, in bytes. Total is 0 if it is unknown.
type Size struct{ Total, Free int64 }
