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
	switch path := cmp.Or(m.GetPath(), m.GetSecret()); {
	case m.GetVariable() != "":
		return ""
	case strings.HasPrefix(path, "/"):
		return path
	default:
		return SecretsDir + "/" + path
	}
}

// SecretMode returns the permissions of a secret's file, and reports whether they are valid.
func SecretMode(m *blixardv1.SecretMount) (mode uint32, ok bool) {
	n, err := strconv.ParseUint(strings.TrimPrefix(cmp.Or(m.GetMode(), "0444"), "0o"), 8, 9)
	return uint32(n), err == nil && n != 0 && len(m.GetMode()) <= 6
}
