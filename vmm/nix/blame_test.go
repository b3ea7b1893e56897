package nix

import (
	"strings"
	"testing"
)

func TestFailureOfAnEmptyGuestIsBlamedOnBlixard(t *testing.T) {
	t.Parallel()
	b := newHost(t).openBuilder()

	for name, c := range map[string]struct {
		plain, withModules, want string
		isBlamed                 bool
	}{
		"only Blixard's modules fail": {"works", `throw "a removed option"`, "a removed option", true},
		"the user's module fails":     {"works", "works", "a typo", false},
		"microvm.nix fails, too":      {`throw "too old"`, `throw "too old"`, "a typo", false},
	} {
		flake := `{ outputs = _: let
			works.config.microvm.declaredRunner = derivation { name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; };
		in {
			packages.x86_64-linux.web = throw "a typo";
			nixosConfigurations.web.blixardEmptyGuests = { plain = ` + c.plain + `; withModules = ` + c.withModules + `; };
		}; }`
		_, err := b.Build(t.Context(), requestOf(t, "1-7", "web", flake, ""))
		if err == nil {
			t.Fatal(name, "has no error")
		}

		isBlamed := strings.Contains(err.Error(), "the fault is Blixard's") && strings.Contains(err.Error(), "previous lock")
		if isBlamed != c.isBlamed || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
