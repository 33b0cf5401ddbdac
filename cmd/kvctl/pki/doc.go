// Package pki manages the directory from which an operator deploys a cluster with mutual TLS:
//
//	cluster.yaml      settings for new members and renewed certificates
//	ca/               the client CA and the peer CA, with their keys
//	members/NAME/     a member's configuration file, certificates and keys
//	users/NAME/       a user's certificate and key, the client CA, and a JSON client's password
//	users/.used-NAME  an empty file that keeps a deleted user's name from being reused
//
// The directory is the only state, and a member's addresses are those in its configuration file.
// Only the owner can read the files. A new directory appears completely or not at all. A CA's key
// is never written outside ca/, and a key or a configuration file is never replaced.
package pki
