package member

import (
	"slices"
	"strings"
)

// A host's disk can be copied, so a new boot may be a second machine while the first still runs.
// Hardware identities distinguish the two, because they are not on the disk.

// macKind is the kind of identity of which a machine can have several.
const macKind = "mac"

// sameMachine reports whether identities of the hardware prove that two boots ran on one
// machine. Each kind of identity that both boots have must agree: vendors give the same
// serial number to many boards, and a network card can be moved. Network cards alone are
// a proof only if none is missing.
func sameMachine(was, is []string) bool {
	proven := false
	for _, id := range was {
		kind, _, _ := strings.Cut(id, ":")
		ofKind := func(id string) bool { return strings.HasPrefix(id, kind+":") }
		if !slices.ContainsFunc(is, ofKind) {
			continue
		}

		var common, all int
		for _, other := range was {
			if ofKind(other) {
				all++
				if slices.Contains(is, other) {
					common++
				}
			}
		}
		if common == 0 {
			return false
		}
		proven = proven || kind != macKind || common == all
	}
	return proven
}
