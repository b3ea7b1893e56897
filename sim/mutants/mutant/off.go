//go:build !mutants

package mutant

// Built reports whether this program contains planted bugs.
const Built = false

// On reports whether a bug is planted, which is never the case in this build.
func On(string) bool { return false }

// Plant panics unless name is empty, because this build has no planted bugs.
func Plant(name string) {
	if name != "" {
		panic("mutant: this program carries no planted bugs, and so not " + name + ": build it with -tags mutants")
	}
}
