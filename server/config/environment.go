package config

import (
	"maps"
	"slices"
	"strings"
)

// prefixes lists the prefixes of environment variables, in order of precedence.
var prefixes = []string{"KVD_", "ETCD_"}

// unflagged lists known variables that have one of the prefixes but no corresponding flag.
var unflagged = []string{"ETCD_UNSUPPORTED_ARCH"}

// environment maps the full names of the non-empty KVD_* and ETCD_* variables to their values.
type environment map[string]string

func readEnvironment(environ []string) environment {
	found := make(environment)
	for _, entry := range environ {
		name, value, ok := strings.Cut(entry, "=")
		value = strings.TrimSuffix(value, "\r") // from an environment file with CRLF line endings
		if !ok || value == "" || slices.Contains(unflagged, name) {
			continue
		}
		for _, prefix := range prefixes {
			if strings.HasPrefix(name, prefix) {
				found[name] = value
			}
		}
	}
	return found
}

// variable returns the name of the environment variable that sets a flag.
func variable(prefix, flag string) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// get returns the value for a flag, or "" if it is not set.
func (e environment) get(flag string) string {
	for _, prefix := range prefixes {
		if value := e[variable(prefix, flag)]; value != "" {
			return value
		}
	}
	return ""
}

// unknown reports an environment variable that matches no flag. That is normally a warning, because
// etcd clients have their own ETCD_* variables. A misspelled security setting is an error, as it is
// in the configuration file.
func (e environment) unknown(cfg *Config, table []option, name string, wrong *problems) {
	reason := "unrecognized environment variable"
	flags := named(table)
	for _, prefix := range prefixes {
		bare, ok := strings.CutPrefix(name, prefix)
		if !ok {
			continue
		}
		if meant := misspelled(bare, guards(flags)); meant != "" {
			wrong.addf("unrecognized environment variable %s: did you mean %s?", name, variable(prefix, meant))
			return
		}
		if flag := directoryMeant(bare); flag != "" {
			cfg.suspect(flag, Source{Origin: FromVariable, Name: name},
				"unrecognized environment variable %s: did you mean %s?", name, variable(prefix, flag))
		}
		if near, meant := nearest(bare, maps.Keys(flags)); meant && !flags[near].fileOnly {
			reason += ": did you mean " + variable(prefix, near) + "?"
		}
		break
	}
	cfg.warn(name, reason)
}

// quotesHint returns a hint if value is enclosed in quotes, and otherwise "". A shell strips
// quotes, but docker --env-file and process supervisors keep them.
func quotesHint(value string) string {
	if last := len(value) - 1; last > 0 && value[0] == value[last] && (value[0] == '"' || value[0] == '\'') {
		return "the quotes are part of the value: set the variable without them"
	}
	return ""
}

// apply sets flags from their environment variables. A variable for a flag that is also on the
// command line is an error, because the intent is ambiguous. A variable that matches no flag is a
// warning.
func (e environment) apply(cfg *Config, table []option, wrong *problems) {
	left := maps.Clone(e)
	for i := range table {
		option := &table[i]
		if option.fileOnly {
			continue
		}
		var used string
		for _, prefix := range prefixes {
			name := variable(prefix, option.name)
			value, ok := left[name]
			if !ok {
				continue
			}
			delete(left, name)
			switch {
			case used != "":
				if value != e[used] {
					wrong.addf("environment variables %s and %s contradict each other", used, name)
				}
				continue
			case cfg.Explicit(option.name):
				wrong.addf("conflicting environment variable %q is shadowed by corresponding "+
					"command-line flag (either unset environment variable or disable flag)", name)
				continue
			}
			used = name
			if err := option.value.Set(value); err != nil {
				wrong.about(option.name).addf("invalid value %q for %s: %w%s", value, name, err, strings.TrimSuffix(": "+quotesHint(value), ": "))
			} else if reason := quotesHint(value); reason != "" {
				cfg.warn(name, reason)
			}
		}
		if used != "" {
			cfg.from(option.name, Source{Origin: FromVariable, Name: used, text: e[used]})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(left)) {
		e.unknown(cfg, table, name, wrong)
	}
}
