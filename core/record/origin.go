package record

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// OriginOf returns the generation and the index of the entry that issued a uid; nil for an invalid uid.
func OriginOf(uid string) *logv1.Incarnation {
	at := &logv1.Incarnation{}
	if _, err := fmt.Sscanf(uid, "%d-%d", &at.Generation, &at.Index); err != nil {
		return nil
	}
	return at
}
