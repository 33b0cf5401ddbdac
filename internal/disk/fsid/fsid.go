package fsid

import "hash/fnv"

// Of returns an ID of the file system that holds dir, or 0 if it is unknown. The ID differs between
// machines, and is valid until the machine restarts.
func Of(dir string) uint64 {
	name := describe(dir)
	if name == "" {
		return 0
	}
	h := fnv.New64a()
	h.Write([]byte(name))
	return h.Sum64()
}
