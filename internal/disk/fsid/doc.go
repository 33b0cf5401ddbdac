// Package fsid identifies file systems, so that members can find out whether they share one.
package fsid
