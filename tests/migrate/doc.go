// Package migrate tests live migration between real etcd and kvd members. Each test compares the
// source with the destination, or with the transferred data, at the same revisions.
//
// KVD_TEST_ETCD is the path of the etcd binary. If it is not set, the version that tests/backup
// pins is built.
package migrate
