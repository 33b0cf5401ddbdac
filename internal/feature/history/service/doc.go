// Package service declares the API that reads keys as they were at an earlier revision or time. It
// applies the same permissions and rate limits as a range request. Compacted revisions also need
// the root role.
//
// [NewUndo] restores a key or a range of keys to an earlier state, from history or from a backup.
// The caller needs read and write permission for all of these keys.
package service
