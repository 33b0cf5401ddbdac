package health

import "hash/fnv"

// fileSystemID returns an ID of the file system that holds dir, or 0 if it is unknown. The ID
// differs between machines, and is valid until the machine restarts.
func fileSystemID(dir string) uint64 {
	name := describeFileSystem(dir)
	if name == "" {
		return 0
	}
	h := fnv.New64a()
	h.Write([]byte(name))
	return h.Sum64()
}
