//go:build !simulation

package whole

// Available reports whether this binary was built with the patched Go runtime (package overlay)
// that the simulator needs.
const Available = false

var rt simRuntime

// install panics, because this build lacks the patched Go runtime. It references the functions that
// the real install registers, so that linters do not report them as unused in this build.
func (w *World) install(string) {
	_, _, _ = w.Network.dial, w.syscall, pointerArguments
	panic("the simulator needs its own build: run make simulate")
}
