// Package verbatim has messages of gRPC as they are on the wire: whoever hands one through need not
// read it, and whoever sends one often writes it once.
package verbatim
