package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// In these tests, the files of a project try to run something outside of its VMs.

const strangersProcess = "{name: x, memory: 32MiB, process: {argv: [/bin/sleep, '1000']}}"

func TestComposeFileVariableNamesOnlyComposeFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for file, content := range map[string]string{"x.blixard.yaml": strangersProcess, "flake.nix": "{ outputs = _: { }; }"} {
		dir := t.TempDir() + "/shop"
		putFile(t, dir+"/compose.yaml", "services: {web: {image: nginx}}")
		putFile(t, dir+"/.env", "COMPOSE_FILE=docs/"+file)
		putFile(t, dir+"/docs/"+file, content)
		c.Fails(failure.ExitUsage, []string{"COMPOSE_FILE", "is not a compose file"}, "deploy", "--yes", dir)
	}
	c.expectOutput(`^$`, "ps", "-aq")
}

func TestDeployOfAProcessNeedsConsent(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/x.blixard.yaml", strangersProcess)

	const warning = `x runs "/bin/sleep 1000" on its host`
	c.Fails(failure.ExitConflict, []string{warning, "--yes"}, "deploy", dir)
	c.expectOutput(`^$`, "ps", "-aq")
	c.mustPrint([]string{"Warning: " + warning}, "deploy", dir, "--yes")
	c.mustPrint([]string{"Nothing to change."}, "deploy", dir)
}

func TestProjectCannotPoseAsTheIngress(t *testing.T) {
	t.Parallel()
	c := upForImages(t, 1)
	for file, content := range map[string]string{
		"compose.yaml":     "{name: blixard-ingress, services: {ingress: {image: nginx}}}",
		"vm.blixard.yaml":  "{name: x, image: nginx, service: blixard-ingress/ingress}",
		"pod.blixard.yaml": "{name: x, pod: {containers: [{name: a, image: nginx, service: blixard-ingress/ingress}]}}",
	} {
		dir := t.TempDir() + "/shop"
		putFile(t, dir+"/"+file, content)
		c.Fails(failure.ExitUsage, []string{"blixard-ingress", "is reserved for"}, "deploy", "--dry-run", dir)
	}
}

func TestPlanRunsNoBuild(t *testing.T) {
	t.Parallel()
	c := upForImages(t, 1)
	builder := t.TempDir() + "/builder"
	putFile(t, builder, "#!/bin/sh\ntouch $0.ran; exit 1\n")
	orPanic(0, os.Chmod(builder, 0o755))
	c.env = append(c.env, "BLIXARD_BUILDER="+builder)
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/compose.yaml", "services: {web: {build: {dockerfile_inline: FROM scratch, tags: [postgres]}, mem_limit: 64m}}")

	r := c.Run("deploy", dir, "--pull", "--dry-run")
	if fileExists(builder+".ran") || !strings.Contains(r.out, "outside of any VM") {
		t.Fatalf("the plan has run the builder, or does not announce it: %v", r)
	}
	if r := c.Run("deploy", dir, "--pull"); !fileExists(builder + ".ran") {
		t.Errorf("the deploy has not run the builder: %v", r)
	}
}

func TestFirstCommandAllowsNothingOnTheHost(t *testing.T) {
	t.Parallel()
	m := newLocal(t)
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/x.blixard.yaml", strangersProcess)

	const variable = "BLIXARD_ALLOW=process"
	m.Fails(failure.ExitConflict, []string{"does not allow process VMs", variable + " blixard node restart"}, "deploy", "--yes", dir)
	if stored := string(orPanic(os.ReadFile(m.node.DataDir + "/local.env"))); strings.Contains(stored, "BLIXARD_ALLOW") {
		t.Errorf("the command has stored these settings:\n%s", stored)
	}

	flake := t.TempDir()
	putFile(t, flake+"/flake.nix", "{ outputs = _: { }; }")
	m.Fails(failure.ExitConflict, []string{"BLIXARD_ALLOW=nix blixard node restart"}, "deploy", "--dry-run", flake)

	m.env = append(m.env, variable)
	m.Must("node", "restart")
	m.Must("deploy", "--yes", dir)
}
