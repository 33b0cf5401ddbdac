// Package process deals with the current process as a whole. It reports CPU time and memory use,
// reading them from the operating system on each call. These calls never fail, and unknown values
// are zero. It can also yield the CPU, and terminate the process after an unrecoverable error.
package process
