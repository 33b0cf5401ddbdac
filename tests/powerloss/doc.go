// Package powerloss tests that acknowledged writes survive power cuts on real file systems.
//
// Each member has its own ext4 file system on a loop device. A power cut kills the member and shuts
// down that file system, which discards everything that was not synced. A torn cut first writes
// back a random half of the pages, as the kernel may do at any time. The test does not model a disk
// that ignores flushes.
//
// `make test-power-loss` runs the tests in a private mount namespace, so that no mount outlives
// them. It needs root, and machine.sh reports what else a machine lacks.
package powerloss
