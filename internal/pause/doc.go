// Package pause lets time go by, where there is no condition to wait for. It must never outlast a
// context.
package pause
