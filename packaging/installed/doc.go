// Package installed tests the release artifacts. It installs the Debian package on a clean system
// booted with systemd, and runs the image and the Compose file with a container engine.
//
// The package also provides the two test environments: a Debian system (systemd-nspawn) and a
// container engine (podman). Each has its own directories and its own network, so the tests change
// nothing on the host and use none of its ports. Both need root. `make test-packages` builds the
// artifacts and passes them in environment variables. Without those, the tests are skipped.
package installed
