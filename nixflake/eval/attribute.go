package eval

import (
	"regexp"
	"slices"
	"strings"
)

var (
	plainPart = regexp.MustCompile(`^[A-Za-z0-9_+][A-Za-z0-9_+-]*$`)
	anyPart   = regexp.MustCompile(`"[^"]*"|[^".]+`)
)

// attributeOf returns a path as Flake.attribute. As in Nix, a name with a dot has quotes.
func attributeOf(path []string) string {
	var parts []string
	for _, part := range path {
		if !plainPart.MatchString(part) {
			part = `"` + part + `"`
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ".")
}

// pathOf is the inverse of attributeOf. The path is not empty.
func pathOf(attribute string) (path []string) {
	for _, part := range anyPart.FindAllString(attribute, -1) {
		path = append(path, strings.Trim(part, `"`))
	}
	if path == nil {
		return []string{attribute}
	}
	return path
}

// hostOf returns the element of nixosConfigurations whose microvm.vms has the VM at an attribute, or "".
func hostOf(attribute string) string {
	path := pathOf(attribute)
	if len(path) < 2 || !slices.Equal(path, hostedPath(path[1], path[len(path)-1])) {
		return ""
	}
	return path[1]
}

// DefinedIn reports whether the VM at an attribute is an element of nixosConfigurations, or is hosted by it.
func DefinedIn(attribute, configuration string) bool {
	path := pathOf(attribute)
	if len(path) == 1 {
		return path[0] == configuration
	}
	return path[0] == "nixosConfigurations" && path[1] == configuration
}
