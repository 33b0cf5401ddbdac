// Package testconn fakes the gRPC connection to another member, so that a unit test can respond to
// unary calls with a function. Only tests may import it.
package testconn
