package whole

// Spawn starts a program on a machine that has no member, and does not wait for it. The argument
// root is the path at which the program sees the machine's disk. World.OnExit receives the
// program's result.
func (m *Machine) Spawn(program func(root string) error) {
	p := &process{id: len(m.w.processes), machine: m}
	m.w.processes, m.process = append(m.w.processes, p), p
	go func() {
		rt.enter(p.id)
		p.exit(program(p.root()))
	}()
}

// ExitProgram ends the calling program at once, as SIGKILL does: its connections are reset, and no
// deferred function runs. It does not return.
func (w *World) ExitProgram(err error) { w.current().exit(err) }
