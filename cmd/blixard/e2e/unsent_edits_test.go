package e2e

import (
	"regexp"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// sendEdits runs the commands that an error advises.
func (c *Cluster) sendEdits(dir string, r result) {
	c.t.Helper()
	for _, command := range regexp.MustCompile(`(?m)blixard (cp|exec) .*$`).FindAllString(r.err, -1) {
		c.shellIn(dir, command)
	}
}

func TestUnsentEditFailsUntilItIsSent(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 1)
	c.importImage("debian:12")
	work := newWorkDir(t)
	dir := work + "/shop"
	putFile(t, dir+"/compose.yaml", "services: {app: {image: 'debian:12', tty: true, stop_signal: KILL, mem_limit: 64m, volumes: ['./conf:/conf']}}")
	for _, name := range []string{"a", "obsolete", "state"} {
		putFile(t, dir+"/conf/"+name, "one")
	}
	c.Must("deploy", dir)

	t.Log("neither a write of the service nor a fresh checkout is an edit")
	c.Must("exec", "app", "sh", "-c", "echo newer >/conf/state")
	c.shellIn(work, "mkdir ci && cp -r shop ci/ && touch shop/conf/*")
	c.mustPrint([]string{"Nothing to change."}, "deploy", work+"/ci/shop", "--dry-run", "--exit-code")
	c.mustPrint([]string{"Nothing to change."}, "deploy", dir)

	t.Log("an edit is found in spite of an old time")
	c.shellIn(dir, "printf two >conf/a && touch -d 2001-01-01 conf/a && rm conf/obsolete && mkdir conf/new && echo x >conf/new/b")
	c.Fails(failure.ExitWouldChange, nil, "deploy", dir, "--dry-run", "--exit-code")
	compose := []string{"compose", "-f", dir + "/compose.yaml"}
	c.Fails(failure.ExitPartial, []string{"conf/a"}, append(compose, "up", "-d")...)
	c.Fails(failure.ExitError, []string{"conf/a"}, append(compose, "restart")...)
	r := c.Fails(failure.ExitPartial, []string{"conf/a, conf/new/b, conf/obsolete have not reached app"}, "deploy", dir)
	t.Log(r)
	if regexp.MustCompile("Nothing to change").MatchString(r.out) {
		t.Error("the deploy reports that there is nothing to change")
	}

	t.Log("the advice clears it, also if the service changes the file later")
	c.sendEdits(dir, r)
	c.Must("deploy", dir, "--dry-run", "--exit-code")
	c.mustPrint([]string{"Nothing to change."}, "deploy", dir)
	c.expectOutput(`^twonewer\nx\n$`, "exec", "app", "sh", "-c", "cat /conf/a /conf/state /conf/new/b; echo own >/conf/a")
	c.Must("deploy", dir)

	putFile(t, dir+"/conf/state", "not for the service")
	c.Fails(failure.ExitPartial, []string{"conf/state", "--ignore-edits"}, "deploy", dir)
	c.Must("deploy", dir, "--ignore-edits")
	c.Must("deploy", dir)
	c.Fails(failure.ExitError, []string{"keeps its old files", "deployed from"}, "compose", "-f", work+"/ci/shop/compose.yaml", "restart")
}

func TestRollbackReportsDeletedVMs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	writeWorkers(t, dir, "one", 2)
	c.Must("deploy", "-y", dir)
	writeWorkers(t, dir, "two", 1)
	c.Must("deploy", "-y", dir)

	c.Fails(failure.ExitPartial, []string{"does not bring back"}, "project", "rollback", "-y", "shop")
	c.expectOutput(`V: one`, "vm", "get", "web-1", "--spec")
}
