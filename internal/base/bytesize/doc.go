// Package bytesize parses sizes that people type, such as 2GiB or 1.5 MB, and rejects ambiguous
// ones.
package bytesize
