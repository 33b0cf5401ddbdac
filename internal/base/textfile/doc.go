// Package textfile helps to read the files that people write by hand. It accepts the encodings that
// text editors produce, and names the mistakes that come from copying and pasting YAML.
package textfile
