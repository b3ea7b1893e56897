package e2e

import (
	"regexp"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// scripts/test runs the tests of this file, and one with a flake. They need only what 'scripts/setup --basic' installs.

func TestBasicContainerKeepsItsVolume(t *testing.T) {
	t.Parallel()
	c, registry := newMachine(t)
	run := []string{"run", "--rm", "-m", "64m", "-v", "notes:/notes", registry.Image("debian:12")}

	c.Must(append(run, "sh", "-c", "echo $((6*7)) >/notes/answer")...)
	c.expectOutput(`^42\n$`, append(run, "cat", "/notes/answer")...)
	c.expectOutput(`^$`, "ps", "-aq")
}

func TestBasicComposeProjectFailsOver(t *testing.T) {
	t.Parallel()
	c := upForImages(t, 3, func(o *options) { o.settings = tolerantLease() })
	c.importImage("debian:12")
	dir := t.TempDir() + "/diary"
	putFile(t, dir+"/compose.yaml", `services:
  writer:
    image: debian:12
    command: sh -c 'cat /proc/sys/kernel/random/boot_id >>/data/boots && sync && exec sleep infinity'
    init: true
    mem_limit: 64m
    volumes: ["data:/data"]
    x-blixard: {size: 1GiB}
volumes:
  data: {x-blixard: {size: 1GiB}}
`)

	c.mustPrint([]string{"writer survives the loss of a host"}, "deploy", "-y", dir)
	c.awaitOutput(`^\S+\n$`, "exec", "writer", "sh", "-c", "sync && cat /data/boots")
	firstBoot := c.Must("exec", "writer", "sh", "-c", "sync && cat /data/boots")

	// On a busy machine, the sync may have dropped a slow mirror, which then has to catch up.
	c.AwaitOutput("All VMs would run again", "cluster", "rehearse", "--lose", "any")
	lost := c.HostOf("writer")
	lost.Lose()
	c.Await("writer", bootTimeout, "runs elsewhere", func(vm *logv1.VM, node string) bool {
		return node != lost.Name && vm.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	c.awaitOutput(`^`+regexp.QuoteMeta(strings.TrimSpace(firstBoot))+`\n\S+\n$`, "exec", "writer", "cat", "/data/boots")
}
