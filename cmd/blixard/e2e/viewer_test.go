package e2e

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// loginWith returns a laptop that has a token with a role.
func (c *Cluster) loginWith(role string) *Cluster {
	return laptop(c.t.(*testing.T), "BLIXARD_TOKEN="+strings.TrimSpace(c.Must("token", "create", role, "--role", role)))
}

// wantOnlyAdminsRead checks that each command prints the password for an admin, and only the placeholder for other roles.
func (c *Cluster) wantOnlyAdminsRead(password string, others []*Cluster, commands ...string) {
	c.t.Helper()
	for _, command := range commands {
		args := strings.Fields(command)
		if r := c.Run(args...); !strings.Contains(r.out, password) {
			c.t.Errorf("the admin lacks the password in %v", r)
		}
		for _, user := range others {
			if r := user.Run(args...); strings.Contains(r.out+r.err, password) || !strings.Contains(r.out, "(hidden)") {
				c.t.Errorf("another role gets %v", r)
			}
		}
	}
}

func TestViewerReadsNoPasswordOfAComposeProject(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := upForImages(t, 1)
	c.importBusybox("box", "")

	dir := newWorkDir(t)
	putFile(t, dir+"/.env", "PASSWORD=hunter2\n")
	putFile(t, dir+"/compose.yaml", `name: shop
services:
  cache:
    image: box
    mem_limit: 32m
    stop_signal: SIGKILL
    command: sh -c 'sleep 1000000' --requirepass ${PASSWORD}
    labels: {widget.key: "${PASSWORD}", widget.url: "redis://:${PASSWORD}@cache"}
    healthcheck:
      test: 'test ! -e /broken || { echo "wrong password ${PASSWORD}"; exit 1; }'
      interval: 2s
      retries: 1
`)
	c.Must("deploy", "-y", dir)
	c.Must("exec", "cache", "touch", "/broken")
	c.AwaitOutput("wrong password", "events")

	viewer := c.loginWith("viewer")
	operator := c.loginWith("operator")
	others := []*Cluster{viewer, operator, c.loginWith("editor")}
	c.wantOnlyAdminsRead("hunter2", others, "vm get cache", "vm get cache --spec", "vm list -o json", "ps --no-trunc",
		"inspect cache", "vm history cache -o json", "events", "status -o json")

	viewer.Prints([]string{"shop", dir + "/compose.yaml"}, "project", "list")
	viewer.Prints([]string{"cache"}, "compose", "-p", "shop", "ps")
	viewer.expectOutput(`^$`, "ps", "-q", "--filter", "label=widget.key=hunter2")
	c.Prints([]string{"cache"}, "ps", "--filter", "label=widget.key=hunter2")

	exported := viewer.Must("vm", "get", "cache", "--spec")
	if r := c.RunInput(exported, "vm", "update", "-f", "-"); r.code == 0 || !strings.Contains(r.err, "has the value (hidden)") {
		t.Errorf("the update with a viewer's spec: %v", r)
	}
	operator.Must("compose", "-p", "shop", "stop", "cache")
}

func TestViewerReadsNoArgumentsOrNixSettings(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("vm", "create", "app", "--process", "--", "/bin/sh", "-c", "sleep 1000000", "hunter2")
	const nixos = `{name: nix, memory: 1TiB, nixos: {init: "echo hunter2", kernel: {params: [key=hunter2]}, modules: [{inline: "{ a = ''hunter2''; }"}]}}`
	if r := c.RunInput(nixos, "vm", "create", "--no-wait", "-f", "-"); r.code != 0 { // no host builds it
		t.Fatal(r)
	}

	others := []*Cluster{c.loginWith("viewer"), c.loginWith("editor")}
	c.wantOnlyAdminsRead("hunter2", others, "vm get app -o yaml", "vm get nix --spec", "vm list -o json", "vm history nix -o json")
	for _, user := range others {
		user.Fails(failure.ExitDenied, []string{"requires the role"}, "vm", "update", "app", "--memory", "300")
		user.Fails(failure.ExitDenied, []string{"requires the role"}, "logs", "--build", "nix")
		if r := c.RunInput(user.Must("vm", "get", "nix", "--spec"), "vm", "update", "-f", "-"); !strings.Contains(r.err, "has the value (hidden)") {
			t.Errorf("the update with an exported spec: %v", r)
		}
	}
}
