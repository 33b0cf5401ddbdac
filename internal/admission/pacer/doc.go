// Package pacer decides how long background work rests between its steps, so that it leaves CPU
// time and disk bandwidth for requests. Each job states the share of time that it may work.
//
// Work that requests wait for, such as flushes and log writes, must not be paced.
package pacer
