// Package mutant switches planted bugs on, to test whether the simulator finds them.
//
//	if op.Term != tx.term && !mutant.On("FenceOfOldTerm") {
//
// With the build tag "mutants" one program contains all bugs, and Plant chooses one by its
// name. Without the tag, On is a constant false.
//
// A bug that the simulated world can show (a disk that forgets, a host that reports too much
// memory) is planted in sim/world. All others are patches in sim/mutants/patches, so that
// production code has none. There, a bug is one condition in the line that it breaks, not a
// branch of its own.
package mutant
