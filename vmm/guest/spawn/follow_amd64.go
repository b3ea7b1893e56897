package spawn

// cloneAndFollow creates a process that carries out steps, and returns its id or a negative errno. After a failure,
// the process writes to the descriptor report, and exits.
func cloneAndFollow(flags int, steps uintptr, report int) int
