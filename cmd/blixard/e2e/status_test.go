package e2e

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// writeSleeper writes a project of spec files whose program ends with a failure when the file "crash" appears.
func writeSleeper(t *testing.T, dir, name, version string) {
	putFile(t, dir+"/app.blixard.yaml", "name: "+name+`
memory: 32MiB
restart_policy: never
process: {argv: [/bin/sh, -c, 'until [ -e `+dir+`/crash ]; do sleep 0.2; done; exit 3'], env: {V: `+version+`}}
`)
}

func TestStatusFollowsProjectsNodesAndQuorum(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	healthy := []string{"Nodes: 3 ready", "Projects: none", "Alerts: none", "Backups: off", "Survival: "}
	c.AwaitOutput("3 ready", "status")
	c.mustPrint(healthy, "status")
	c.Prints([]string{`"healthy": true`, `"problems": []`}, "status", "-o", "json")

	t.Log("a stopped project is not a problem, and a failed one is")
	dir := newWorkDir(t)
	for _, name := range []string{"shop", "blog"} {
		writeSleeper(t, dir+"/"+name, name+"-app", "one")
		c.Must("deploy", "-y", dir+"/"+name)
	}
	c.Must("stop", "blog-app")
	c.mustPrint([]string{"Projects: 1 running, 1 stopped (blog)"}, "status")
	putFile(t, dir+"/shop/crash", "")
	t.Log(c.awaitResult(failure.ExitPartial, "1 unhealthy (shop)", "status"))
	c.awaitResult(failure.ExitPartial, `"type": "VMDown"`, "status", "-o", "json")

	t.Log("a viewer sees the same")
	viewer := strings.TrimSpace(c.Must("token", "create", "watcher", "--role", "viewer"))
	admin := c.env
	c.env = append(c.env, "BLIXARD_TOKEN="+viewer)
	c.awaitResult(failure.ExitPartial, "the VM shop-app does not run", "status")
	c.expectOutput(`^blog\nshop\n$`, "project", "list", "-q")
	c.Fails(failure.ExitDenied, nil, "project", "delete", "-y", "shop")
	c.env = admin
	c.Must("project", "delete", "-y", "shop")
	c.Must("status")

	c.Node(3).Kill()
	t.Log(c.awaitResult(failure.ExitPartial, "HostLost: n3 does not respond", "status"))
	c.Node(2).Kill()
	t.Log(c.awaitResult(failure.ExitNoQuorum, "projects, alerts and backups is unknown", "status"))
	c.awaitResult(failure.ExitNoQuorum, `"healthy": false`, "status", "-o", "json")
	c.expectOutput(`blog`, "project", "list", "--stale")
}

func TestStatusOnAHostAndOutsideOfACluster(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.Add("--role", "server").Start().Await()
	c.Fails(failure.ExitConflict, []string{"not in a cluster"}, c.Node(1).atSocket("status")...)

	c.Must("cluster", "init")
	c.Authorize()
	c.Add("--role", "host").Start().Join(c.Node(1))
	c.AwaitReady()
	c.Fails(failure.ExitDenied, nil, c.Node(2).atSocket("status")...)
	c.Must("user", "update", "local/n2", "--role", "viewer")
	c.mustPrint([]string{"Nodes: 2 ready", "this node is not a server"}, c.Node(2).atSocket("status")...)
}

func TestProjectsAreListedRolledBackAndDeleted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.expectOutput(`^\[\]\n$`, "compose", "ls", "--format", "json")
	c.Prints([]string{`"projects": []`}, "project", "list", "-o", "json")
	for _, verb := range []string{"delete", "rollback"} {
		c.Fails(failure.ExitNotFound, []string{`no project "shop"`}, "project", verb, "-y", "shop")
		c.Fails(failure.ExitUsage, []string{"is empty"}, "project", verb, "-y", "")
	}
	c.Must("compose", "-p", "shop", "down")

	dir := newWorkDir(t)
	for _, name := range []string{"shop", "blog"} {
		writeSleeper(t, dir+"/"+name, name+"-app", "one")
		c.Must("deploy", "-y", dir+"/"+name)
	}
	c.Must(createTicker("alone")...)
	c.Must("stop", "blog-app")
	c.mustPrint([]string{"NAME STATUS CONFIG FILES blog exited(1) /", "shop running(1) /"}, "project", "list")
	c.expectOutput(`^shop\n$`, "compose", "ls", "-q")
	c.expectOutput(`^blog\n$`, "compose", "ls", "-aq", "--filter", "name=^b")
	c.expectOutput(`^\[{"Name":"shop","Status":"running\(1\)","ConfigFiles":"/.*/shop/\*.blixard.yaml"}\]\n$`, "compose", "ls", "--format", "json")
	c.Prints([]string{`"exited": 1`}, "compose", "ls", "-a", "-o", "json")
	if all := c.Must("compose", "ls", "-a"); all != c.Must("project", "list") {
		t.Errorf("the two lists differ:\n%s", all)
	}

	writeSleeper(t, dir+"/shop", "shop-app", "two")
	c.Must("deploy", "-y", dir+"/shop")
	c.Must("project", "rollback", "shop", "--dry-run")
	c.expectOutput(`V: two`, "vm", "get", "shop-app", "--spec")
	c.Must("project", "rollback", "-y", "shop", "-o", "json")
	c.expectOutput(`V: one`, "vm", "get", "shop-app", "--spec")
	c.expectOutput(`shop +running\(1\) +/`, "project", "list")

	c.Fails(failure.ExitUsage, []string{"blixard project delete"}, "deploy", "--down", dir+"/shop")
	c.Must("project", "delete", "-y", dir+"/shop", "-o", "json")
	c.Must("project", "rm", "-y", "blog")
	c.expectOutput(`^alone\n$`, "vm", "list", "-o", "name")
}
