// Package storage is the feature that measures a cluster's data on this member, enforces its quota,
// and reclaims disk space. It discards history before history would cause the NOSPACE alarm.
package storage
