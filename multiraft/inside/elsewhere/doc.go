// Package elsewhere keeps Dragonboat from reading files in the working directory.
//
// Dragonboat looks for settings files there during package initialization. It panics if it cannot
// enter the directory, or cannot read a file that happens to have one of those names. This happens
// before any of kvd's code runs, even for --version. So if the working directory is inaccessible or
// has such a file, this package changes to another directory. Package home changes back afterward.
// Every package that imports Dragonboat must import home.
//
// In all other cases the working directory must stay as it is. Many packages are initialized before
// home, and those of a program that embeds kvd may open relative paths.
//
// The order relies on Go's initialization rule: among the packages whose imports are initialized,
// the one whose path sorts first is next. This package has the same imports as Dragonboat's
// settings package and a path that sorts before it, so it is initialized directly before that
// package.
package elsewhere
