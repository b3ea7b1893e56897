package e2e

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// checkPrintedSpec creates a copy of a VM from its printed spec, and updates the VM with that spec.
func (c *Cluster) checkPrintedSpec(name string) {
	c.t.Helper()
	printed := c.Must("vm", "get", name, "--spec")
	renamed := strings.Replace(printed, "name: "+name+"\n", "name: "+name+"-copy\n", 1)
	for verb, file := range map[string]string{"create": renamed, "update": printed} {
		if r := c.RunInput(file, "vm", verb, "--no-wait", "-f", "-"); r.code != 0 {
			c.t.Fatalf("vm %s rejects\n%s%v", verb, file, r)
		}
	}
	if got := c.Must("vm", "get", name+"-copy", "--spec"); got != renamed {
		c.t.Errorf("the copy of\n%sis\n%s", printed, got)
	}
	if vm, _ := c.VM(name); vm.GetSpecGeneration() != 1 {
		c.t.Errorf("the update with its own spec has changed %s:\n%s", name, printed)
	}
}

// No host has the label that the VMs require, so none is built or started.
func TestPrintedSpecsAreAccepted(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	kernel, initrd := guestFiles(t)
	image := startRegistry(t).Add("app:1", tinyImage("/one"))
	c := upForImages(t, 1)
	for name, fields := range map[string]string{
		"container": "image: {reference: '" + image + "', env: {A: 'on'}, size: 1.5GiB}\ninterfaces: [{aliases: [www]}]",
		"kernel":    "boot: {kernel: " + kernel + ", initrd: " + initrd + ", disks: [{name: a, size: 8MiB}, {name: b, source: " + initrd + "}]}",
		"nixos":     `nixos: {disks: [{mount_point: /, size: 1GiB}], modules: [inline: "{\n}\n"]}` + "\ninterfaces: [tap: {bridge: br0}]",
		"process":   "process: {argv: [/bin/sleep, 1000]}\nhealth: {tcp: {port: 80}, interval: 90s}",
	} {
		file := "name: " + name + "\nlabels: {a: b}\nrequire: {rack: none}\nmemory: 96MiB\nrestart_policy: on-failure\n" + fields
		if r := c.RunInput(file, "vm", "create", "--no-wait", "-f", "-"); r.code != 0 {
			t.Fatal(r)
		}
		c.checkPrintedSpec(name)
	}
	c.Must("vm", "update", "process", "--no-wait", "--memory", "1GiB", "--set", "health.interval=2m")
	if out := strings.Join(strings.Fields(c.Must("vm", "diff", "process")), " "); !strings.Contains(out, "health.interval 1m30s 2m memory 96MiB 1GiB") {
		t.Errorf("vm diff prints %s", out)
	}
}

func TestPrintedSpecOfAFlakeIsAccepted(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	c.Must("vm", "create", "web", "--no-wait", "--flake", c.projectFlake("nixosConfigurations.web = guest { };", sleepingLines...)+"#web")
	c.checkPrintedSpec("web")
}
