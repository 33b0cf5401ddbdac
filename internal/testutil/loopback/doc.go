// Package loopback reserves loopback ports for tests whose members stop and restart on the same
// port. A port that is merely found free and then released can be taken at any moment, most often
// by an outgoing connection.
package loopback
