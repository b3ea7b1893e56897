package storage

import (
	"errors"
	"fmt"
	"strings"
)

var errUID = errors.New("not the uid of a VM")

// CheckUID rejects a uid that is not safe as a file name.
func CheckUID(uid string) error {
	ok := len(uid) > 0 && len(uid) <= 128 && uid[0] != '.' && uid[0] != '-'
	for _, c := range []byte(uid) {
		ok = ok && (c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.IndexByte("-_.", c) >= 0)
	}
	if !ok {
		return fmt.Errorf("%w: %.80q", errUID, uid)
	}
	return nil
}
