package specfile

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const secretSyntax = "NAME[,target=FILE][,uid=N][,gid=N][,mode=0400] or NAME,type=env[,target=VARIABLE]"

// ParseSecret parses the value of --secret. Docker's source=NAME and Podman's type=env are both accepted.
func ParseSecret(text string) (*blixardv1.SecretMount, error) {
	m := &blixardv1.SecretMount{}
	isVariable := false
	for i, part := range strings.Split(text, ",") {
		key, value, hasValue := strings.Cut(part, "=")
		id, idErr := strconv.ParseUint(value, 10, 32)
		switch {
		case i == 0 && !hasValue:
			m.Secret = key
		case value == "":
			return nil, fmt.Errorf("%.40q has no value: want %s", key, secretSyntax)
		case (key == "source" || key == "src") && m.Secret == "":
			m.Secret = value
		case key == "type" && (value == "mount" || value == "env"):
			isVariable = value == "env"
		case key == "target":
			m.Path = value
		case key == "mode":
			m.Mode = value
		case key == "uid" && idErr == nil:
			m.Uid = uint32(id)
		case key == "gid" && idErr == nil:
			m.Gid = uint32(id)
		default: // the value may be a password, written as for --env
			return nil, fmt.Errorf("the option %.40q or its value is not valid: want %s", key, secretSyntax)
		}
	}
	if m.Secret == "" {
		return nil, fmt.Errorf("the name of the secret is missing: want %s", secretSyntax)
	}
	if isVariable {
		m.Variable = cmp.Or(m.Path, m.Secret)
		m.Path = ""
	}
	return m, nil
}

func formatSecret(m *blixardv1.SecretMount) string { return m.Secret }
