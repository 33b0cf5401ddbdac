// Package textutil handles the text that people write for kvd and kvctl, and the text that they
// read.
//
//   - [ParseSize] parses sizes such as 2GiB or 1.5 MB, and rejects ambiguous ones.
//   - [UTF8Reader] accepts the encodings that text editors produce. [YAMLMistake] and
//     [FindNameMistake] name the mistakes that come from copying and pasting.
//   - [OneLine] escapes users' text, so that it can neither break a line nor control a terminal.
//   - [CommandTarget] builds the commands that kvd and kvctl suggest.
package textutil
