// Package mutants lists the bugs that are planted to test the simulator, with the check that must
// find each of them.
//
// # The model
//
//	sim/mutants/mutant   On("Name") reports whether a bug is planted: always false without
//	                     the build tag "mutants"
//	sim/mutants/patches  the bugs in production code, each a condition with mutant.On; only
//	                     scripts/mutants compiles them
//	sim/mutants          All: what each bug is, which check must find it, and where to look
//	scripts/mutants      builds blixard-sim with the patches and the tag, runs each bug in a
//	                     process of its own, and prints the table
//
// To change planted bugs, or code around them, put them into the working tree with 'scripts/mutants
// edit'. Afterwards, 'scripts/mutants save' takes them out.
//
// A bug is searched for in one seed of the profile "swarm" after the other. Where several faults must
// coincide, a [sim.Story] injects just those faults. A story must pass without its bug. A bug counts
// as caught only by a check that the table names. If another one reports it by accident, the bug's
// own check may not work.
package mutants
