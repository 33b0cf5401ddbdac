// Package reach checks whether endpoints accept connections, and explains why they do not. It must
// not use gRPC, because etcdctl's commands set gRPC's logger after the check.
package reach
