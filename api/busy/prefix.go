package busy

import "bytes"

// maxPrefix is the maximum length of a prefix in bytes.
const maxPrefix = 64

// Prefix returns the prefix that a key is counted under. It depends only on the key, so all members
// agree. It ends at the second separator (a slash or colon, ignoring a leading one), or else at the
// only separator, or else before the first digit. Otherwise it is the whole key.
func Prefix(key []byte) []byte {
	end, separators := 0, 0
	for i, c := range key[:min(len(key), maxPrefix)] {
		if i == 0 || (c != '/' && c != ':') {
			continue
		}
		end = i + 1
		if separators++; separators == 2 {
			break
		}
	}
	if end == 0 {
		end = bytes.IndexAny(key, "0123456789")
	}
	if end <= 0 {
		end = len(key)
	}
	return key[:min(end, maxPrefix)]
}
