package config

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	etcdflags "go.etcd.io/etcd/pkg/v3/flags"
)

const configFileFlag = "config-file"

// legacyFlags are names that etcd still accepts and ignores.
var legacyFlags = []string{"cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force",
	"max-result-buffer", "max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout", "retry-interval",
	"snapshot", "v", "vv"}

// UsageError reports a command line that could not be parsed.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }
func (e *UsageError) Unwrap() error { return e.Err }

// InvalidError lists all problems of a configuration. Each is a *Problem.
type InvalidError struct{ Problems []error }

func (e *InvalidError) Error() string {
	texts := make([]string, len(e.Problems))
	for i, problem := range e.Problems {
		texts[i] = problem.Error()
	}
	return strings.Join(texts, "; ")
}

func (e *InvalidError) Unwrap() []error { return e.Problems }

// problems collects configuration errors.
type problems []error

func (p *problems) add(err error) {
	if err != nil {
		*p = append(*p, err)
	}
}

func (p *problems) addf(format string, args ...any) { p.about().addf(format, args...) }

// about returns a helper that adds problems concerning the named settings. Each such problem is
// attributed to the source (flag, variable or file line) of the first of those settings that was
// set.
func (p *problems) about(settings ...string) about { return about{p, settings} }

type about struct {
	problems *problems
	settings []string
}

func (a about) add(err error) {
	if err != nil {
		a.problems.add(&Problem{Settings: a.settings, Err: err})
	}
}

func (a about) addf(format string, args ...any) { a.add(fmt.Errorf(format, args...)) }

func (p problems) err() error {
	if len(p) == 0 {
		return nil
	}
	return &InvalidError{Problems: p}
}

// Invocation is a parsed command line. It requests help, the version, or a member with the given
// Config.
type Invocation struct {
	Help, Version bool
	// Config is complete and valid. It is nil if help or the version was requested.
	Config *Config
	// helpAll is set together with Help by --help-all.
	helpAll bool
}

// Parse reads a command line (without the program's name) and an environment ("NAME=value" each),
// and the configuration file if one is named. The error is a *UsageError or an *InvalidError.
func Parse(args, environ []string) (*Invocation, error) {
	invocation, err := Inspect(args, environ)
	if err != nil {
		return nil, err
	}
	return invocation, nil
}

// Inspect is like Parse, but is meant for `kvd check`: along with an *InvalidError it returns as
// much of the Config as could be read, unless the file is unreadable. The functions in more
// register the caller's own flags.
func Inspect(args, environ []string, more ...func(*flag.FlagSet)) (*Invocation, error) {
	cfg := Default()
	table := cfg.options()
	invocation := &Invocation{}

	set := flag.NewFlagSet("kvd", flag.ContinueOnError)
	set.SetOutput(io.Discard)
	set.Usage = func() {}
	for i := range table {
		if !table[i].fileOnly {
			set.Var(table[i].value, table[i].name, table[i].usage)
		}
	}
	for _, name := range legacyFlags {
		set.Var(&etcdflags.IgnoredFlag{Name: name}, name, "")
	}
	set.StringVar(&cfg.File, configFileFlag, "", "")
	set.BoolVar(&invocation.Version, "version", false, "")
	set.BoolVar(&invocation.helpAll, "help-all", false, "")
	for _, add := range more {
		add(set)
	}

	switch err := set.Parse(args); {
	case errors.Is(err, flag.ErrHelp), invocation.helpAll:
		invocation.Help = true
		return invocation, nil
	case err != nil:
		return nil, &UsageError{err}
	case set.NArg() > 0:
		return nil, &UsageError{fmt.Errorf("%q is not a valid flag", set.Arg(0))}
	case invocation.Version:
		return invocation, nil
	}

	environment := readEnvironment(environ)
	if cfg.File == "" {
		cfg.File = environment.get(configFileFlag)
	}
	if cfg.File != "" {
		fromFile, wrong := readFile(cfg.File)
		if fromFile == nil {
			return nil, wrong.err()
		}
		shadowed := func(wrong *problems) { fromFile.checkShadowed(set, environment, wrong) }
		return finish(invocation, fromFile, wrong, shadowed, fromFile.checkDirectories)
	}

	set.Visit(func(f *flag.Flag) {
		source := Source{Origin: FromFlag, Name: f.Name, text: f.Value.String()}
		if v, ok := f.Value.(*value); ok && v.kind == kindSize {
			source.text = v.written // with its unit, if any
		}
		cfg.from(f.Name, source)
	})
	for _, name := range legacyFlags {
		if cfg.Explicit(name) {
			cfg.warn(name, "flag is no longer supported")
		}
	}
	if cfg.Explicit("config") {
		cfg.suspect("data-dir", cfg.source("config"), "--config has no effect: did you mean --config-file?")
	}
	for name, value := range map[string]string{"data-dir": cfg.DataDir, configFileFlag: cfg.File} {
		if cfg.Explicit(name) && value == "" {
			cfg.suspectEmpty(cfg.source(name), "--"+name)
		}
		for _, prefix := range prefixes {
			if key := variable(prefix, name); slices.Contains(environ, key+"=") {
				cfg.suspectEmpty(Source{Origin: FromVariable, Name: key}, key)
			}
		}
	}
	var wrong problems
	environment.apply(cfg, table, &wrong)
	if cfg.Explicit("listen-client-urls") && !cfg.Explicit("advertise-client-urls") {
		cfg.AdvertiseClientURLs = nil // the default would be wrong; Validate requires a value
	}
	return finish(invocation, cfg, wrong, cfg.checkDirectories)
}

// checkShadowed reports the flags and variables that are ignored because a configuration file is
// used. That is an error if the member would be open or empty without the setting.
func (c *Config) checkShadowed(set *flag.FlagSet, variables environment, wrong *problems) {
	const reason = "has no effect: flags and environment variables are ignored when a configuration file is used"
	report := func(o *option, source Source, value string) {
		c.warn(source.Name, reason)
		enabled, err := strconv.ParseBool(value)
		switch {
		case c.Explicit(o.name) || value == o.value.String() || err == nil && !enabled:
		case slices.Contains(restrictions, o.name):
			wrong.addf("%s %s: move the setting into %s", source, reason, c.File)
		case o.name == "data-dir" && (source.Origin == FromFlag || holdsMember(value)): // images and units preset the variable
			c.suspect(o.name, source, "%s %s: move the setting into %s", source, reason, c.File)
		}
	}
	table := c.options()
	flags := named(table)
	set.Visit(func(f *flag.Flag) {
		if option := flags[f.Name]; option != nil {
			report(option, Source{Origin: FromFlag, Name: f.Name}, f.Value.String())
		}
	})
	for _, option := range table {
		for _, prefix := range prefixes {
			if name := variable(prefix, option.name); variables[name] != "" && !option.fileOnly {
				report(&option, Source{Origin: FromVariable, Name: name}, variables[name])
			}
		}
	}
}

// finish completes and validates a parsed configuration. Its error includes the parse errors in
// wrong, and the problems that the further checks find.
func finish(invocation *Invocation, cfg *Config, wrong problems, checks ...func(*problems)) (*Invocation, error) {
	cfg.translateOlder(&wrong)
	cfg.Complete()
	cfg.keepDirectories()
	wrong = append(wrong, cfg.problems()...)
	for _, check := range checks {
		check(&wrong)
	}
	cfg.locate(wrong)
	invocation.Config = cfg
	return invocation, wrong.err()
}
