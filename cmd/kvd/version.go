package main

import (
	"fmt"
	"io"

	"github.com/kvd-io/kvd/version"
)

// printVersion writes the output of --version. The highest supported cluster compatibility level is
// printed last, so that scripts can keep reading the other lines by position.
func printVersion(w io.Writer) error {
	if err := version.Print(w); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "Compatibility Level: %d\n", version.Newest)
	return err
}
