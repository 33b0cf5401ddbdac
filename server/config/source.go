package config

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Origin is the kind of a Source.
type Origin string

// The origins of a setting.
const (
	FromDefault     Origin = "default"
	FromFlag        Origin = "flag"
	FromVariable    Origin = "environment"
	FromFileKey     Origin = "file"
	FromOtherValues Origin = "derived"
)

// Source says where the value of a setting comes from.
type Source struct {
	Origin Origin
	// Name is the flag, the variable, the key of the file with the table before it, or the setting
	// that the value follows from. Empty for a default.
	Name string
	// File and Line are set for what stands in a configuration file.
	File string
	Line int
	// text is what was written.
	text string
}

// String shows a source as people look for it: "--name", "ETCD_NAME", "kvd.yaml:3".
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

// Setting is a setting as the member has it.
type Setting struct {
	// Name is the flag's, or for the few keys of the file without a flag the one of the page of
	// settings. Group is its heading there.
	Name, Group string
	// Value is written as for the flag.
	Value  string
	Source Source
	// Without says why the setting has no effect. Empty: it has.
	Without string
}

// Settings are all settings in the order of --help.
func (c *Config) Settings() []Setting {
	table := c.options()
	slices.SortStableFunc(table, func(a, b option) int {
		return cmp.Compare(slices.Index(groups, a.group), slices.Index(groups, b.group))
	})
	settings := make([]Setting, len(table))
	for i, option := range table {
		source := c.source(option.name)
		if others := c.followed[option.name]; others != "" {
			source = Source{Origin: FromOtherValues, Name: others}
		}
		value := option.value.String()
		if option.without != "" && source.set() {
			value = source.text // kept nowhere else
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

// from notes where a setting comes from.
func (c *Config) from(flag string, source Source) {
	if c.sources == nil {
		c.sources = make(map[string]Source)
	}
	c.sources[flag] = source
}

// follow notes that a setting was given the value that follows from others.
func (c *Config) follow(flag, others string) {
	if c.followed == nil {
		c.followed = make(map[string]string)
	}
	c.followed[flag] = others
}

// lineOf is the line of a problem, behind all lines if it has none.
func lineOf(err error) int {
	if problem, ok := err.(*Problem); ok && problem.Source.Origin == FromFileKey {
		return problem.Source.Line
	}
	return math.MaxInt
}

// Problem is one thing that is wrong with a configuration.
type Problem struct {
	// Settings are the names of the settings that it is about.
	Settings []string
	// Source is where it stands, as far as that is known.
	Source Source
	// Err says what is wrong.
	Err error
}

// Error names the place in a configuration file, if it is there, and what is wrong.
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

// locate tells of problems where the settings that they are about were set, and puts those of a
// file in the order of its lines.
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
