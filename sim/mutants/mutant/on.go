//go:build mutants

package mutant

// Built reports whether this program contains planted bugs.
const Built = true

var planted string

// On reports whether a bug is planted.
func On(name string) bool { return planted == name }

// Plant activates the named bug instead of the previous one. An empty name deactivates it.
func Plant(name string) { planted = name }
