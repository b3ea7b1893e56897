package isolate

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
)

// AllowedPaths are the host directories that guests may use.
type AllowedPaths []string

// AllowsPath reports whether guests may use a host path.
func (a AllowedPaths) AllowsPath(path string) bool {
	return bootspec.Within(path, a)
}

func (a AllowedPaths) ForbiddenPathError(what, path string) error {
	may := "this host allows no directories"
	if len(a) > 0 {
		may = "this host allows " + strings.Join(a, ", ")
	}
	return fmt.Errorf("%s is %s on the host, which VMs are not allowed to use: %s. 'blixard serve --allow-path DIR' on the host, or nix.allow_paths in its configuration, allows more", what, path, may)
}
