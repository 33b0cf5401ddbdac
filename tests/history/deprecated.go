package history

// Verdict returns its argument.
//
// Deprecated: Use the error directly. Verdict used to record failures so that rerunning a test
// could not hide them, but tests are no longer rerun.
func Verdict(found error) error { return found }
