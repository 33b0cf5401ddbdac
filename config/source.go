package config

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Origin is the kind of place that a setting's value comes from, such as a flag or the
// configuration file.
type Origin string

// The origins of a setting.
const (
	FromDefault     Origin = "default"
	FromFlag        Origin = "flag"
	FromVariable    Origin = "environment"
	FromFileKey     Origin = "file"
	FromOtherValues Origin = "derived"
)

// Source describes where a setting's value comes from.
type Source struct {
	Origin Origin
	// Name is the flag, the environment variable, the file key including its section, or the
	// setting from which the value was derived. It is empty for a default.
	Name string
	// File and Line are set if the value comes from a configuration file.
	File string
	Line int
	// text is the value as the operator wrote it.
	text string
}

// String formats a source for messages: "--name", "ETCD_NAME" or "kvd.yaml:3".
func (s Source) String() string {
	switch s.Origin {
	case FromFileKey:
		return fmt.Sprintf("%s:%d", s.File, s.Line)
	case FromFlag:
		return "--" + s.Name
	case FromOtherValues:
		return "follows from " + s.Name
	case FromVariable:
		return s.Name
	}
	return string(FromDefault)
}

// set reports whether the operator chose the value.
func (s Source) set() bool {
	return s.Origin == FromFlag || s.Origin == FromVariable || s.Origin == FromFileKey
}

// Setting is the effective value of one setting.
type Setting struct {
	// Name is the flag name or, for a key that exists only in the file, its name in
	// docs/configuration.md. Group is its heading on that page.
	Name, Group string
	// Value is the setting's value in command-line syntax.
	Value  string
	Source Source
	// Without is the reason why the setting has no effect. It is empty for a setting that has an
	// effect.
	Without string
}

// Settings returns all settings, in the order of --help-all.
func (c *Config) Settings() []Setting {
	table := c.options()
	slices.SortStableFunc(table, func(a, b option) int {
		return cmp.Compare(slices.Index(groups, a.group), slices.Index(groups, b.group))
	})
	settings := make([]Setting, len(table))
	for i, option := range table {
		source := c.source(option.name)
		if others := c.derivedFrom[option.name]; others != "" {
			source = Source{Origin: FromOtherValues, Name: others}
		}
		value := option.value.String()
		if (option.without != "" || option.group == groupOlder) && source.set() {
			value = source.text // Config does not store the values of these settings
		}
		settings[i] = Setting{Name: option.name, Group: string(option.group), Value: value, Source: source, Without: option.without}
	}
	return settings
}

// source returns where a setting was set.
func (c *Config) source(flag string) Source {
	if source, ok := c.sources[flag]; ok {
		return source
	}
	return Source{Origin: FromDefault}
}

// from records the source of a setting.
func (c *Config) from(flag string, source Source) {
	if c.sources == nil {
		c.sources = make(map[string]Source)
	}
	c.sources[flag] = source
}

// markDerived records that a flag's value was derived from other settings.
func (c *Config) markDerived(flag, others string) {
	if c.derivedFrom == nil {
		c.derivedFrom = make(map[string]string)
	}
	c.derivedFrom[flag] = others
}

// lineOf returns a problem's line number for sorting. Problems without a line sort last.
func lineOf(err error) int {
	if problem, ok := err.(*Problem); ok && problem.Source.Origin == FromFileKey {
		return problem.Source.Line
	}
	return math.MaxInt
}

// Problem is one error in a configuration.
type Problem struct {
	// Settings holds the names of the settings involved.
	Settings []string
	// Source is where the offending value was set, if that is known.
	Source Source
	// Err describes the problem.
	Err error
}

// Error returns the message, prefixed with the file and line if the problem is in a configuration
// file.
func (p *Problem) Error() string {
	if p.Source.Origin != FromFileKey {
		return p.Err.Error()
	}
	if p.Source.Line == 0 {
		return p.Source.File + ": " + p.Err.Error()
	}
	return p.Source.String() + ": " + p.Err.Error()
}

func (p *Problem) Unwrap() error { return p.Err }

// locate fills in the Source of each problem from the settings that it concerns, and sorts the
// problems by line number.
func (c *Config) locate(wrong problems) {
	for _, err := range wrong {
		problem, ok := err.(*Problem)
		if !ok || problem.Source.Origin != "" {
			continue
		}
		for _, name := range problem.Settings {
			if source := c.source(strings.TrimPrefix(name, "--")); source.set() {
				problem.Source = source
				break
			}
		}
	}
	slices.SortStableFunc(wrong, func(a, b error) int { return cmp.Compare(lineOf(a), lineOf(b)) })
}
