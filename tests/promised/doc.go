// Package promised holds what programs, scripts and dashboards use of released commits, and fails
// when today's kvd lacks any of it. The commits are those of tests/upgrade/released.txt.
//
// Package programs beside it is generated: it uses every name that a released commit exported, as a
// program outside would. A lost name, another signature or a further method of an interface that
// such a program may implement stops the compiler there.
//
// The files released.*.txt list what the released builds tell of themselves: commands with their
// flags, settings, metrics with their labels, and HTTP routes.
//
// `make promised` writes all of it anew, which is due when a commit was released; otherwise `make
// test-upgrade` finds that it differs from history. exceptions.txt has what may be lost, each with
// its reason. A pattern there that matches nothing is an error.
//
// # When package programs does not compile
//
// Then a program outside does not either. The compiler's words tell what to do:
//
//   - "undefined", "missing method": bring the name back, as an alias (type Old = other.New) or a
//     call of what took its place.
//   - "cannot use ... as ... value": a signature has changed. Keep it, and give the new one another
//     name.
//   - "does not implement ... (missing method ...)": an interface got a further method, which types
//     of other programs lack. Put the method into an interface of its own, and ask with a type
//     assertion whether a value has it.
//   - "cannot be compared": a struct that could be compared got a field that cannot.
package promised
