// Package parse reads the arguments that several kvctl commands accept: keys, prefixes, times,
// limits and members. It accepts every key in the form in which package output prints it.
package parse
