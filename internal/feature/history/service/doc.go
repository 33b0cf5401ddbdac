// Package service declares the API that reads keys as they were at an earlier revision or time. It
// applies the same permissions and rate limits as a range request.
//
// [NewUndo] restores the keys below a prefix to an earlier state, from history or from a backup.
// The caller needs read and write permission for the whole prefix.
package service
