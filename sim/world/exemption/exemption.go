// Package exemption lists each case in which the simulator lets a broken promise pass.
//
// An exemption applies where a promise is not met, or is not checked, because of a circumstance such as a fault, a
// restore, a limit or an operator's choice. The checker names the exemption at that place, and the run counts its uses:
//
//	if guest.MemoryMiB != want && !w.Excuses(exemption.NoBalloonDriver, guest.Greedy) {
//
// The precondition of a rule is not an exemption: a stopped VM need not run. Neither is the time that a message takes,
// nor a refusal for which package refusals has no rule.
//
// # Adding an exemption
//
// An alarm is a bug in Blixard, unless the specification allows the behaviour. So each exemption has its reason, and
// quotes its sentence. The specification is the directory docs, without the pages about the tests themselves.
//
// A new or wider exemption needs a reviewer who didn't write it, because documenting a fault does not repair it.
package exemption

import "slices"

// An Exemption is one circumstance in which a promise need not hold.
type Exemption struct {
	Name    string // that of its variable
	Excuses string // what the checkers let pass

	Page     string // relative to the directory docs
	Sentence string // as the page has it, except for white space
}

var all []*Exemption

// All returns the exemptions in the order of the list.
func All() []*Exemption { return slices.Clone(all) }

func add(e Exemption) *Exemption {
	all = append(all, &e)
	return &e
}
