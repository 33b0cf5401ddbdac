// Package ctxerror keeps the errors of internal contexts from reaching etcd clients, which would
// repeat a write because of them.
package ctxerror
