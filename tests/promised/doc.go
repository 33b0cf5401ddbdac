// Package promised records the names in released commits that programs, scripts and dashboards can
// depend on, and fails if the current kvd lacks any of them. tests/upgrade/released.txt names the
// last release.
//
// The files released.*.txt list what the released builds report about themselves: commands with
// their flags, settings, metrics with their labels, and HTTP routes. `make promised` adds the
// last release to them. Run it after each release.
//
// exceptions.txt lists what may be removed, each with a reason. A pattern there that matches
// nothing is an error.
package promised
