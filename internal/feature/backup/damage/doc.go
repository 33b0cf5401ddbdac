// Package damage recognizes the corrupt files of a continuous backup from a listing of file names
// and sizes, without reading the files. The member that writes the backup and the tools that read
// it all use this package, so they agree on what can be restored.
package damage
