package draft

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
)

func TestConsentIsRememberedForItsFlakeAndSources(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	for _, step := range []struct {
		name, flake, sources string
		yes, isAccepted      bool
		listed               string
	}{
		{name: "a script can't answer", flake: "/infra", sources: "keys", listed: "keys"},
		{name: "--yes", flake: "/infra", sources: "keys", yes: true, isAccepted: true, listed: "keys"},
		{name: "the same again", flake: "/infra", sources: "keys", isAccepted: true},
		{name: "a new source", flake: "/infra", sources: "keys wallet", listed: "wallet"},
		{name: "another flake", flake: "/stranger", sources: "keys", listed: "keys"},
	} {
		var stderr strings.Builder
		err := requireFlakeConsent(&output.Terminal{Err: &stderr, Yes: step.yes}, step.flake, strings.Fields(step.sources))

		_, list, _ := strings.Cut(stderr.String(), "uses:")
		list, _, _ = strings.Cut(list, "Nix copies")
		if (err == nil) != step.isAccepted || strings.TrimSpace(list) != step.listed {
			t.Errorf("%s: %v\n%s", step.name, err, &stderr)
		}
	}
}
