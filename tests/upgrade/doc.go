// Package upgrade tests the current build against released builds: mixed-version clusters, and data
// directories that released builds wrote.
//
// Released builds are compiled from the repository's own history (released.txt lists the commits).
// For each storage format version, testdata holds a small data directory and the responses that the
// original build returned for that data. Each directory was captured after its member was killed,
// so that opening it also tests the replay of the log.
//
// `make test-upgrade` runs all tests. `make released-data COMMIT=... NAME=... LEVEL=...` creates
// the data directory for a new version. Never regenerate an existing directory, because it
// represents the directories that users have.
package upgrade
