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
	mount := &blixardv1.SecretMount{}
	isVariable := false
	for i, part := range strings.Split(text, ",") {
		key, value, hasValue := strings.Cut(part, "=")
		id, idErr := strconv.ParseUint(value, 10, 32)
		isSource := key == "source" || key == "src"
		isKnownType := value == "mount" || value == "env"

		switch {
		case i == 0 && !hasValue:
			mount.Secret = key
		case value == "":
			return nil, fmt.Errorf("%.40q has no value: want %s", key, secretSyntax)
		case isSource && mount.Secret == "":
			mount.Secret = value
		case key == "type" && isKnownType:
			isVariable = value == "env"
		case key == "target":
			mount.Path = value
		case key == "mode":
			mount.Mode = value
		case key == "uid" && idErr == nil:
			mount.Uid = uint32(id)
		case key == "gid" && idErr == nil:
			mount.Gid = uint32(id)
		default: // the value may be a password, written as for --env
			return nil, fmt.Errorf("the option %.40q or its value is not valid: want %s", key, secretSyntax)
		}
	}

	if mount.Secret == "" {
		return nil, fmt.Errorf("the name of the secret is missing: want %s", secretSyntax)
	}
	if isVariable {
		mount.Variable = cmp.Or(mount.Path, mount.Secret)
		mount.Path = ""
	}
	return mount, nil
}

func formatSecret(m *blixardv1.SecretMount) string { return m.Secret }
