package pki

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/textutil"
)

// Inherited holds the settings that the operator has added to the existing members' files.
type Inherited struct {
	// Copied are the settings that should be equal on all members, and that a new member gets too.
	// If the files disagree, the first member that has the setting decides.
	Copied []config.Setting
	// Omitted names the others, which may depend on the machine.
	Omitted []string

	// members lists the members' names by setting and value, for the settings that should be equal.
	members map[string]map[string][]string
	// authBootstrap is set if any member has auth-bootstrap.
	authBootstrap bool
}

// generated reports whether configFile writes the setting for each member.
func generated(name string) bool {
	return slices.Contains([]string{
		"name", "data-dir", "listen-client-urls", "advertise-client-urls", "listen-peer-urls", "initial-advertise-peer-urls",
		"initial-cluster", "initial-cluster-token", "join", "auth-bootstrap",
		"cert-file", "key-file", "trusted-ca-file", "client-cert-auth",
		"peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth",
	}, name)
}

// add takes the settings of an existing member's file.
func (in *Inherited) add(member string, cfg *config.Config) {
	shared := cfg.Shared()
	if in.members == nil {
		in.members = map[string]map[string][]string{}
	}
	for name, value := range shared {
		if in.members[name] == nil {
			in.members[name] = map[string][]string{}
		}
		in.members[name][value] = append(in.members[name][value], member)
	}
	in.authBootstrap = in.authBootstrap || cfg.AuthBootstrap
	// The mode is the unit of the retention, so both must come from the same file.
	hasRetention := in.copies("auto-compaction-retention")
	for _, s := range cfg.Settings() {
		if s.Name == "auto-compaction-mode" && hasRetention {
			continue
		}
		if s.Source.Origin != config.FromFileKey || generated(s.Name) || in.copies(s.Name) || slices.Contains(in.Omitted, s.Name) {
			continue
		}
		if _, ok := shared[s.Name]; ok {
			in.Copied = append(in.Copied, s)
		} else {
			in.Omitted = append(in.Omitted, s.Name)
		}
	}
}

func (in *Inherited) copies(name string) bool {
	return slices.ContainsFunc(in.Copied, func(s config.Setting) bool { return s.Name == name })
}

// Differences describes each setting that should be equal on all members but is not. A member that
// omits a setting has its default value.
func (in *Inherited) Differences() (differences []string) {
	for _, name := range slices.Sorted(maps.Keys(in.members)) {
		var values []string
		for value, members := range in.members[name] {
			values = append(values, fmt.Sprintf("%q on %s", value, strings.Join(members, ", ")))
		}
		slices.Sort(values)
		if len(values) > 1 {
			differences = append(differences, fmt.Sprintf("%s differs between members (%s)", name, strings.Join(values, "; ")))
		}
	}
	return differences
}

// ClientCertAuth returns a new member's client-cert-auth. It is false only if all other members
// have disabled the setting.
func (in *Inherited) ClientCertAuth() bool {
	members := in.members["client-cert-auth"]
	return len(members["true"]) > 0 || len(members["false"]) == 0
}

// AuthBootstrap returns a new member's auth-bootstrap. The member must not enable authentication if
// no other member would. Without client-cert-auth, root could not log in.
func (in *Inherited) AuthBootstrap() bool {
	return (in.members == nil || in.authBootstrap) && in.ClientCertAuth()
}

// KeyFiles returns the files that the copied auth-token names, as paths on a member's machine.
func (in *Inherited) KeyFiles() (paths []string) {
	for _, s := range in.Copied {
		if s.Name != "auth-token" {
			continue
		}
		for option := range strings.SplitSeq(s.Value, ",") {
			if name, path, _ := strings.Cut(option, "="); path != "" && (name == "pub-key" || name == "priv-key") {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// text returns the copied settings as a part of a configuration file.
func (in *Inherited) text() ([]byte, error) {
	if len(in.Copied) == 0 {
		return nil, nil
	}
	mapping := &yaml.Node{Kind: yaml.MappingNode}
	for _, s := range in.Copied {
		mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: s.Name}, &yaml.Node{Kind: yaml.ScalarNode, Value: s.Value})
	}
	text, err := textutil.EncodeYAML(mapping)
	return append([]byte("\n# Copied from the other members. Keep these settings equal on all members.\n"), text...), err
}
