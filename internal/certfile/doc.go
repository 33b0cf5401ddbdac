// Package certfile reads and checks files with PEM certificates and keys. It explains why a file
// cannot be parsed, finds the certificate that expires first, and detects a peer port that accepts
// the certificates of clients.
//
// Certificates get sent by email, saved by editors and exported by other programs. The parsing
// libraries then only report that they found nothing. This package recognizes the common mistakes,
// and reports the one that it finds along with the command that fixes it.
//
// It must never modify a file or reveal any of its content.
package certfile
