package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestOverriddenInputReachesTheHost(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	locked := c.projectFlake(`nixosConfigurations.web = guest { };`, sleepingLines...)
	edited := c.projectFlake(`nixosConfigurations.web = guest { packages = [ "edit-1" ]; };`, sleepingLines...)
	dir := t.TempDir()
	putFile(t, dir+"/flake.nix", `{ inputs.vms.url = "git+file://`+locked+`";
		outputs = { vms, ... }: { blixard.project = "shop"; inherit (vms) nixosConfigurations; }; }`)
	c.client.run("nix", "flake", "lock", "path:"+dir)
	c.commit(dir)

	c.Must("deploy", "-y", dir)
	before := c.runnerPath("web")
	c.Fails(failure.ExitError, []string{"the input git+file://" + edited, "-y"}, "deploy", "--override-input", "vms", edited, dir)
	c.Must("deploy", "-y", "--override-input", "vms", edited, dir, "--option", "substituters", "", "--no-write-lock-file")
	if after := c.runnerPath("web"); after == before || !c.machine(c.Node(1)).has(after) {
		t.Errorf("the system was %s, and is %s", before, after)
	}

	c.Must("vm", "create", "one", "--flake", dir+"#web", "--override-input", "vms", edited)
	if c.runnerPath("one") != c.runnerPath("web") {
		t.Error("'vm create' has not applied the override")
	}
	c.Must("vm", "update", "one", "--now", "--flake", dir+"#web", "--override-input", "vms", edited, "--override-input", "vms", locked)
	if c.runnerPath("one") != before {
		t.Error("'vm update' has not applied the last override")
	}
	if changes := c.client.run("git", "-C", dir, "status", "--short"); strings.TrimSpace(changes) != "" {
		t.Errorf("the flake has changed: %s", changes)
	}

	c.Fails(failure.ExitUsage, []string{"evaluates none"}, "vm", "update", "one", "--priority", "1", "--override-input", "vms", edited)
	c.Fails(failure.ExitUsage, []string{"needs two arguments"}, "deploy", "--override-input", "vms", "-y")
	c.Fails(failure.ExitUsage, []string{"write a directory as ./other"}, "deploy", dir, "--override-input", "vms", "other")
	c.Fails(failure.ExitUsage, []string{"evaluates purely"}, "deploy", dir, "--impure")

	deep := c.projectFlake(`nixosConfigurations.web = guest { boot =
		let f = n: if n == 0 then throw "a typo" else builtins.addErrorContext "step ${toString n}." (f (n - 1)); in f 30; };`)
	c.Fails(failure.ExitError, []string{"step 30.", "step 15.", "a typo"}, "deploy", "--dry-run", "--show-trace", deep)
}

func TestOnlyLeavesOtherVMsUnevaluated(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	const (
		shop = `blixard.project = "shop"; blixard.vms.web.dependsOn.db = "started"; nixosConfigurations.web = guest { };`
		db   = `nixosConfigurations.db = guest { };`
		mail = `nixosConfigurations.host.config.microvm.vms.mail.config = guest { };`
	)
	whole := c.projectFlake(shop+db+mail, sleepingLines...)
	c.Fails(failure.ExitConflict, []string{"depends on db, which is not deployed"}, "deploy", "-y", "--only", "web", whole)
	c.Must("deploy", "-y", "--only", "db,mail", whole)

	broken := c.projectFlake(shop+`nixosConfigurations.db = throw "a typo"; nixosConfigurations.host = throw "a typo";`, sleepingLines...)
	c.client.takeCalls()
	if r := c.Run("deploy", "-y", "--prune", "--only", "web", broken); r.code != 0 || strings.Contains(r.err, "a typo") {
		t.Errorf("want a success without a warning, got %s", r)
	}
	if slices.ContainsFunc(c.client.takeCalls(), func(call string) bool { return strings.Contains(call, ").classify") }) {
		t.Error("the client has evaluated another configuration")
	}
	c.Fails(failure.ExitError, []string{"a typo"}, "deploy", "-y", "--prune", "--only", "mail", broken)

	c.Must("deploy", "-y", "--prune", "--only", "mail", c.projectFlake(shop+db, sleepingLines...))
	if names := strings.Fields(c.Must("vm", "list", "-o", "name")); !slices.Equal(names, []string{"db", "web"}) {
		t.Errorf("the VMs are %q", names)
	}
}
