// Package promised records everything in released commits that programs, scripts and dashboards can
// depend on, and fails if the current kvd lacks any of it. tests/upgrade/released.txt lists the
// commits.
//
// The subpackage programs is generated. Like an external program, it uses every name that a
// released commit exported. It fails to compile if a name is removed, a signature changes, or a
// method is added to an interface that an external program may implement.
//
// The files released.*.txt list what the released builds report about themselves: commands with
// their flags, settings, metrics with their labels, and HTTP routes.
//
// `make promised` adds the newest release to all of this. Run it after each release, or `make
// test-upgrade` reports that the files differ from the history. exceptions.txt lists what may be
// removed, each with a reason. A pattern there that matches nothing is an error.
//
// # When package programs does not compile
//
// External programs would not compile either. The compiler error shows what to do:
//
//   - "undefined" or "missing method": restore the name, as an alias (type Old = other.New) or as a
//     wrapper around its replacement.
//   - "cannot use ... as ... value": a signature has changed. Keep the old one, and give the new
//     one another name.
//   - "does not implement ... (missing method ...)": an interface has a new method, which external
//     types lack. Put the method into a separate interface, and check for it with a type assertion.
//   - "cannot be compared": a comparable struct has a new field that is not comparable.
package promised
