package nixflake_test

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestSecretMustNotHideAFileOfTheGuest(t *testing.T) {
	file, err := filepath.Abs("modules/secret-conflicts.nix")
	if err != nil {
		t.Fatal(err)
	}
	const (
		sops  = `sops.secrets.smtp = { name = "smtp"; path = "/run/secrets/smtp"; };`
		share = `microvm.shares = [ { mountPoint = "/run/secrets/"; } ];`
	)

	for name, test := range map[string]struct{ config, secrets, want string }{
		"another name":               {sops, `[ { secret = "key"; path = null; } ]`, ""},
		"the same name":              {sops, `[ { secret = "smtp"; } ]`, "at /run/secrets/smtp:"},
		"the same name, with a path": {sops, `[ { secret = "smtp"; path = "mail"; } ]`, ""},
		"the same path":              {sops, `[ { secret = "key"; path = "/run/secrets/smtp"; } ]`, "at /run/secrets/smtp:"},
		"a file as a directory":      {sops, `[ { secret = "key"; path = "smtp/key"; } ]`, "at /run/secrets/smtp/key:"},
		"a template":                 {`sops.templates.env = { name = "env"; path = "/etc/env"; };`, `[ { secret = "key"; path = "rendered/env"; } ]`, "at /run/secrets/rendered/env:"},
		"a secret for users": {
			`sops.secrets.root = { name = "root"; path = "/run/secrets-for-users/root"; neededForUsers = true; };`, `[ { secret = "root"; } ]`, "",
		},
		"agenix in its own place":  {`age.secrets.smtp.path = "/run/agenix/smtp";`, `[ { secret = "smtp"; } ]`, ""},
		"agenix in this directory": {`age.secrets.smtp.path = "/run/secrets/smtp";`, `[ { secret = "smtp"; } ]`, "at /run/secrets/smtp:"},
		"a share":                  {share, `[ { secret = "smtp"; } ]`, "the share or volume"},
		"a share without secrets":  {share, `null`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var reasons []string
			expression := fmt.Sprintf(`import %q { config = { %s }; secrets = %s; }`, file, test.config, test.secrets)
			if err := json.Unmarshal(nixEval(t, testtier.Nix(t), expression), &reasons); err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(reasons, "\n"); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}
