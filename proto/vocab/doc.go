// Package vocab has the fixed words of Blixard's protocols: the reasons of VMs, nodes, domains, firewalls and errors,
// the types of events, and the kinds and states in the plan of a deploy.
//
// In protobuf messages these words are strings, so that a program can show and pass on a word of a newer version. In
// Go, each vocabulary has a type, so that a misspelled word does not compile. A function reads the word from a message:
//
//	if vocab.ReasonOf(vm.GetStatus()) == vocab.BuildFailed {
//
// The log stores these words, and other programs compare them, so the value of a constant never changes. A switch
// must expect words that are not listed here.
package vocab
