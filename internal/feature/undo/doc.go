// Package undo is the feature that restores the keys below a prefix to an earlier state, from
// history or from a backup. The caller needs read and write permission for the whole prefix.
package undo
