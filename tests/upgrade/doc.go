// Package upgrade tests the current build against releases: a rolling upgrade from the last release
// with its rollback, and the stored data of every compatibility level.
//
// released.txt names the last release, which is built from the repository's history.
//
// Each fixture in testdata is an archive that an unmodified release wrote, with the responses that
// this release returned for the data:
//
//   - level-N.tar.gz is the data directory of a single member that was killed, so that opening it
//     also replays the log.
//   - unfinished holds the directories of three members. Their logs have different ends, and hold
//     undecided transactions, an unfinished split and an unfinished merge. The JSON file lists the
//     acknowledged writes. The data stores the members' URLs, so they use fixed ports from 32000
//     on.
//   - snapshots holds snapshot files, and backups holds continuous backups.
//
// The fixtures with several members, the snapshots and the backups come from these commits: bce0bf1
// (level 0), 78b96ed (3), fa23207 (5), cf49f6a2 (8) and b92cf3ee (10).
//
// `make test-upgrade` runs all tests. `make released-data COMMIT=... LEVEL=...` writes the fixtures
// that a level lacks. Never write an existing fixture again, because it represents the data that
// users have.
package upgrade
