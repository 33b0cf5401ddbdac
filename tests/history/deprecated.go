package history

// Verdict returns its argument.
//
// Deprecated: it recorded failures so that a second run of a test could not hide them. No test is
// run twice.
func Verdict(found error) error { return found }
