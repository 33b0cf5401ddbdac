// Package exitcode attaches kvctl's exit code to an error. Commands return such errors instead of
// exiting. Most codes are etcdctl's, from its package cobrautl.
package exitcode
