package eval_test

import (
	"slices"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestOnlyEvaluatesAsLittleAsPossible(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`
		blixard.vms.app.dependsOn = { db = "started"; mail = "started"; };
		nixosConfigurations = {
			app = vm 1;
			db = vm 2;
			web = vm 3;
			laptop.config = { };
			host.config.microvm.vms = { mail.config = vm 4; wiki = { config = throw "a typo"; restartIfChanged = false; }; };
		};`)
	const host = "nixosConfigurations.host"
	deployed := map[string]string{"db": "db", "web": "web", "mail": host + ".config.microvm.vms.mail", "foreign": "foreign"}

	for name, c := range map[string]struct {
		only, skip, host string
		deployed         map[string]string
		// evaluated leaves out the index.
		vms, evaluated, skipped string
	}{
		"a VM of the top level":          {only: "web", vms: "web", evaluated: "web", skipped: "app"},
		"existing VMs stay":              {only: "web", deployed: deployed, vms: "web", evaluated: "web", skipped: "app db mail"},
		"dependencies are not evaluated": {only: "app", vms: "app", evaluated: "app", skipped: "db mail"},
		"nor is a skipped name":          {only: "web", skip: "mail", vms: "web", evaluated: "web", skipped: "app mail"},
		"an existing VM of a host":       {only: "mail", deployed: deployed, vms: "mail", evaluated: "mail " + host, skipped: "app db web wiki"},
		"a new VM of a named host":       {only: "mail", host: "host", vms: "mail", evaluated: "mail " + host, skipped: "wiki"},
		"a new VM may be on any host": {
			only: "mail", deployed: map[string]string{"db": "db", "web": "web"}, vms: "mail",
			evaluated: "mail " + host + " nixosConfigurations.laptop", skipped: "app db web wiki",
		},
		"a VM is gone only if no configuration has it": {
			only: "gone", deployed: map[string]string{"gone": "gone", "db": "db"},
			evaluated: "nixosConfigurations.db " + host + " nixosConfigurations.laptop nixosConfigurations.web", skipped: "app db mail web wiki",
		},
	} {
		m.CacheDir = t.TempDir()
		selection := &blixardv1.VMSelection{Only: strings.Fields(c.only), Skip: strings.Fields(c.skip), Host: c.host, Deployed: c.deployed}
		result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{DryRun: true, Selection: selection})
		m.evaluated = slices.DeleteFunc(m.evaluated, func(subject string) bool { return subject == "the flake" })
		m.wantEvaluated(name, strings.Fields(c.evaluated)...)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}

		summary := result.Summary
		if !slices.Equal(namesOf(result), strings.Fields(c.vms)) || !slices.Equal(summary.Skipped, strings.Fields(c.skipped)) || len(summary.Broken) > 0 {
			t.Errorf("%s: the VMs are %q, skipped are %q, and broken are %v", name, namesOf(result), summary.Skipped, summary.Broken)
		}
	}
}

func TestOnlyKeepsAVMWithItsHost(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = {
		alpha.config.microvm.vms = { web.config = vm 1; dev.config = vm 2; };
		beta.config.microvm.vms.dev.config = vm 3;
		gamma.config = { };
		web = vm 4;
	};`)
	evaluate := func(name, host string) (string, error) {
		selection := &blixardv1.VMSelection{Only: []string{name}}
		if host != "" {
			selection.Deployed = map[string]string{name: "nixosConfigurations." + host + ".config.microvm.vms." + name}
		}
		result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{DryRun: true, Selection: selection})
		if err != nil {
			return "", err
		}
		return result.VMs[0].Spec.GetFlake().Attribute, nil
	}

	if got, err := evaluate("web", "alpha"); got != "nixosConfigurations.alpha.config.microvm.vms.web" {
		t.Errorf("got %q, %v", got, err)
	}
	_, err := evaluate("dev", "")
	wantError(t, err, "have a VM named dev: alpha, beta")
	_, err = evaluate("dev", "gamma")
	wantError(t, err, "dev was deployed from the host gamma")
}
