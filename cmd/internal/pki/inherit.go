package pki

import (
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/internal/cli/yamlfile"
	"github.com/kvd-io/kvd/server/config"
)

// Inherited holds the settings that the operator has added to the existing members' files.
type Inherited struct {
	// Copied are the settings that should be equal on all members, and that a new member gets too.
	// If the files disagree, the first member that has the setting decides.
	Copied []config.Setting
	// Omitted names the others, which may depend on the machine.
	Omitted []string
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
func (in *Inherited) add(cfg *config.Config) {
	shared := cfg.Shared()
	for _, s := range cfg.Settings() {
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

// text returns the copied settings as a part of a configuration file.
func (in *Inherited) text() ([]byte, error) {
	if len(in.Copied) == 0 {
		return nil, nil
	}
	mapping := &yaml.Node{Kind: yaml.MappingNode}
	for _, s := range in.Copied {
		mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: s.Name}, &yaml.Node{Kind: yaml.ScalarNode, Value: s.Value})
	}
	text, err := yamlfile.Encode(mapping)
	return append([]byte("\n# Copied from the other members. Keep these settings equal on all members.\n"), text...), err
}
