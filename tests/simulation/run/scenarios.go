package main

import (
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"time"
)

var scenarioLine = regexp.MustCompile(`(?m)^scenario: (\S+)$`)

// gateScenarios runs each scenario that is part of CI once.
func (s simulator) gateScenarios() error {
	out, err := exec.Command(s.binary, "-test.run=^TestScenarioNamesAreUnique$").CombinedOutput()
	names := scenarioLine.FindAllSubmatch(out, -1)
	if err != nil || len(names) == 0 {
		return fmt.Errorf("cannot list the scenarios (%v): %s", err, out)
	}
	var failures error
	for _, name := range names {
		s.only = string(name[1])
		o, err := s.run(1)
		switch {
		case err != nil:
			return err
		case o.Failure != "":
			failures = errors.Join(failures, fmt.Errorf("scenario %s failed", s.only), s.report(o))
		default:
			fmt.Printf("Scenario %s passed: %v of virtual time in %v of CPU time.\n",
				s.only, o.Virtual.Round(time.Second), o.cpu.Round(time.Millisecond))
		}
	}
	return failures
}
