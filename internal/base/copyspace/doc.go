// Package copyspace defines how much disk space a member gives to replica copies. The receiver of a
// copy and the scheduler share the definition, so that the scheduler plans no copy that its
// receiver must reject. It must never measure a disk itself.
package copyspace
