// Package peertrust detects a TLS configuration in which the peer port accepts the certificates of
// clients. kvd check, the startup log and the cluster status all warn about it. It only reads
// files, and leaves reporting an unreadable file to the code that loads it.
package peertrust
