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
func sameMachine(oldIDs, newIDs []string) bool {
	isProven := false
	for _, id := range oldIDs {
		kind, _, _ := strings.Cut(id, ":")
		if len(idsOfKind(newIDs, kind)) == 0 {
			continue
		}

		oldOfKind := idsOfKind(oldIDs, kind)
		common := 0
		for _, old := range oldOfKind {
			if slices.Contains(newIDs, old) {
				common++
			}
		}
		if common == 0 {
			return false
		}

		if kind != macKind || common == len(oldOfKind) {
			isProven = true
		}
	}
	return isProven
}

// idsOfKind returns the identities of the form kind:value.
func idsOfKind(ids []string, kind string) (found []string) {
	for _, id := range ids {
		if strings.HasPrefix(id, kind+":") {
			found = append(found, id)
		}
	}
	return found
}
