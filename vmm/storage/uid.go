package storage

import (
	"errors"
	"fmt"
	"regexp"
)

var (
	errUID = errors.New("not the uid of a VM")

	// A uid does not begin with a dot or a dash, so it is neither ".." nor a flag.
	validUID = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.-]*$`)
)

const maxUIDLength = 128

// CheckUID rejects a uid that is not safe as a file name.
func CheckUID(uid string) error {
	if len(uid) > maxUIDLength || !validUID.MatchString(uid) {
		return fmt.Errorf("%w: %.80q", errUID, uid)
	}
	return nil
}
