// Package damage recognizes corrupt files of a continuous backup from a listing alone, so that the
// member that writes the backup and the tools that read it agree on what can be restored.
package damage
