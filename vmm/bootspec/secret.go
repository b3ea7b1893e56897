package bootspec

import (
	"cmp"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// SecretsDir is the directory of a guest that has its secrets, in memory.
const SecretsDir = "/run/secrets"

// SecretPath returns the absolute path of a secret's file, or "" for a variable.
func SecretPath(m *blixardv1.SecretMount) string {
	if m.GetVariable() != "" {
		return ""
	}

	path := cmp.Or(m.GetPath(), m.GetSecret())
	if strings.HasPrefix(path, "/") {
		return path
	}
	return SecretsDir + "/" + path
}

// SecretMode returns the permissions of a secret's file, and reports whether they are valid.
// A valid mode is an octal number from 1 to 0777. The default is 0444.
func SecretMode(m *blixardv1.SecretMount) (mode uint32, ok bool) {
	const (
		permissionBits = 9
		maxLength      = len("0o0444")
	)

	text := cmp.Or(m.GetMode(), "0444")
	bits, err := strconv.ParseUint(strings.TrimPrefix(text, "0o"), 8, permissionBits)
	isValid := err == nil && bits != 0 && len(text) <= maxLength
	return uint32(bits), isValid
}
