// Package exemption lists each case in which the simulator lets a broken promise pass.
//
// An exemption applies where a promise is not met, or is not checked, because of a circumstance such as a fault, a
// restore, a limit or an operator's choice. The checker names the exemption at that place, and the run counts its uses:
//
//	if guest.MemoryMiB != want && !w.Excuses(exemption.NoBalloonDriver, guest.Greedy) {
//
// The precondition of a rule is not an exemption: a stopped VM need not run. Neither is the time that a message takes,
// nor a refusal that package refusals permits because it does not predict the scheduler.
//
// # Adding an exemption
//
// An alarm is a bug in Blixard, unless a sentence of the specification allows the behaviour, and that sentence is older
// than the alarm. Find its commit with 'git log -S', and add the exemption as [Specified]. The same holds for making an
// exemption wider. Never write a sentence to end an alarm: the part [SpecifiedLate] may only shrink.
//
// The specification is the directory docs, without the pages about the tests themselves. A sentence there is as old as its
// first wording, which may be a comment in the API's schema, or a requirement in the issue that ordered the feature.
package exemption

import "slices"

// An Exemption is one circumstance in which a promise need not hold.
type Exemption struct {
	Name    string // that of its variable
	Excuses string // what the checkers let pass
	Basis   Basis

	Page     string // relative to the directory docs
	Sentence string // as the page has it, except for white space

	// Original quotes the older sentence, if a search for Sentence would not find it.
	Original string
	// WrittenIn is the first commit or the issue with the sentence, or with an earlier wording of it. Only a late one may lack it.
	WrittenIn string
	// ExcusedIn is the first commit with the exemption. It may be empty for a late one, or one that is newer than this list.
	ExcusedIn string
}

// A Basis is how well the specification supports an exemption.
type Basis string

// The parts of the list.
const (
	Specified     Basis = "specified"      // the sentence is older than the exemption
	SpecifiedLate Basis = "specified late" // the sentence came with the exemption, or after it
)

var all []*Exemption

// All returns the exemptions in the order of the list.
func All() []*Exemption { return slices.Clone(all) }

func add(basis Basis, e Exemption) *Exemption {
	e.Basis = basis
	all = append(all, &e)
	return &e
}
