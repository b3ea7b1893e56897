package vmspec

import (
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestSecretsNeedAnAgentAndPlacesOfTheirOwn(t *testing.T) {
	const (
		container = `image {reference: "db" env {key: "SET" value: "1"}} `
		key       = ` secrets {secret: "key"} `
	)
	for _, c := range []struct {
		spec, field string
		refusal     *text.Template
	}{
		{container + key + `secrets {secret: "key" variable: "KEY"} secrets {secret: "key" path: "/etc/key" mode: "400" uid: 9}`, "", nil},
		{nixos + key + `secrets {secret: "key" path: "a/b"}`, "", nil},
		{image + key, "", nil},
		{`process {argv: "/bin/true"}` + key, "spec.secrets", text.SecretsNeedAgent},
		{container + key + `volumes {volume: "v" mount_point: "/run/secrets/db"}`, "spec.secrets", text.SecretHidesMount},
		{container + `secrets {secret: "a/b"}`, "spec.secrets[0].secret", text.NameInvalid},
		{container + `secrets {secret: "shop_deployed-files.1"}`, "spec.secrets[0].secret", text.SecretHasProjectFiles},
		{container + `secrets {secret: "shop_deployed-files.1" variable: "A"}`, "spec.secrets[0].secret", text.SecretHasProjectFiles},
		{nixos + `secrets {secret: "shop_deployed-files.2"}`, "spec.secrets[0].secret", text.SecretHasProjectFiles},
		{container + key + key, "spec.secrets[1].path", text.SecretPathTaken},
		{container + key + `secrets {secret: "b" path: "/run/secrets/key/b"}`, "spec.secrets[1].path", text.SecretPathTaken},
		{container + `secrets {secret: "a" path: "../../etc/a"}`, "spec.secrets[0].path", text.SecretPathInvalid},
		{container + `secrets {secret: "a" path: "/run"}`, "spec.secrets[0].path", text.SecretPathInvalid},
		{container + `secrets {secret: "a" mode: "4755"}`, "spec.secrets[0].mode", text.SecretModeInvalid},
		{container + `secrets {secret: "a" variable: "A=B"}`, "spec.secrets[0].variable", text.VariableNameInvalid},
		{container + `secrets {secret: "a" variable: "SET"}`, "spec.secrets[0].variable", text.SecretVariableIsSet},
		{container + `secrets {secret: "a" variable: "A" mode: "400"}`, "spec.secrets[0]", text.SecretVariableHasFile},
		{container + `secrets {secret: "a" variable: "A"} secrets {secret: "b" variable: "A"}`, "spec.secrets[1].variable", text.Duplicate},
		{nixos + `secrets {secret: "a" variable: "A"}`, "spec.secrets[0].variable", text.SecretVariableNeedsProgram},
		{nixos + `secrets {secret: "a" path: "/etc/a"}`, "spec.secrets[0].path", text.SecretPathNeedsProgram},
		{`image {reference: "db" env {key: "A" value: "(hidden)"}}`, "spec.image.env", text.ValueHidden},
		{`image {reference: "db" args: "(hidden)"}`, "spec.image.args[0]", text.ValueHidden},
		{`pod {containers {name: "a" health {http {path: "(hidden)"}}}}`, "spec.pod.containers[0].health.http.path", text.ValueHidden},
		{`flake {ref: "(hidden)"}`, "spec.flake.ref", text.ValueHidden},
		{`process {argv: "/bin/true" env {key: "A" value: "(hidden)"}}`, "spec.process.env", text.ValueHidden},
		{`boot {program {env {key: "A" value: "(hidden)"}}}`, "spec.boot.program.env", text.ValueHidden},
	} {
		spec := &blixardv1.VMSpec{}
		if err := prototext.Unmarshal([]byte(c.spec), spec); err != nil {
			t.Fatal(err)
		}
		if err := ValidateVM("a", spec); (err == nil) != (c.refusal == nil) || (err != nil && (err.Field != c.field || err.Reason != c.refusal.Name)) {
			t.Errorf("%s: %v, want %v at %s", c.spec, err, c.refusal, c.field)
		}
	}
}
