// Package firstday tests what a new user and a new operator do first.
//
// TestCommandsSuggestedByKvdDemoAndReadmeWork follows the README and the output of kvd demo.
// TestCommandsInHowToGuidesWork reads the sh blocks of the how-to guides from docs/ and runs them
// in a shell, with example values replaced, against a cluster from kvctl cert init with a tenant.
// It fails if one of these guides has an sh block that no test covers.
// TestCommandsInTLSGuideWorkUnchanged follows the TLS guide without replacing values, on hosts
// in their own namespaces, which requires root.
// TestOperatorCanRestoreReplaceMemberRenewCertsAndUpgrade saves and restores a cluster with TLS,
// replaces a member, renews certificates and upgrades. Other suites cover load and faults.
//
// Environment:
//
//	KVD_TEST_BIN    the server; built from cmd/kvd if empty
//	KVD_TEST_KVCTL  kvctl; built from cmd/kvctl if empty
//	KVD_TEST_ETCD   etcd, for the kubeadm guide; if empty, the version that tests/backup pins
//	KVD_TEST_NEXT   the server to upgrade to; if empty, another copy of the first
package firstday
