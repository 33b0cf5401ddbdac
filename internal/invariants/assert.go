package invariants

import "fmt"

// Assert panics unless ok is true. The message says what was violated.
func Assert(ok bool, format string, args ...any) {
	if !ok {
		panic("invariant violated: " + fmt.Sprintf(format, args...))
	}
}
