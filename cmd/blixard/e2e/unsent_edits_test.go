package e2e

import (
	"regexp"
	"strings"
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

func TestAdviceKeepsWhatTheServiceHasWritten(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t) + "/shop"
	c := upForImages(t, 2)
	c.importImage("debian:12")
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=")
	putFile(t, dir+"/compose.yaml", "services: {db: {image: 'debian:12', tty: true, stop_signal: KILL, mem_limit: 64m, volumes: ['./data:/data', './site:/site:ro']}}")
	for _, name := range []string{"data/shop.db", "data/settings", "data/log", "data/old notes", "site/page"} {
		putFile(t, dir+"/"+name, "sent\n")
	}
	c.mustPrint([]string{"./data is copied into the volume"}, "deploy", dir)
	c.Must("exec", "db", "sh", "-c", "cd /data; echo orders >shop.db; echo lines >log; mkdir keys; echo own >keys/a")

	t.Log("the user deletes, edits and adds files, some of which the service has written")
	c.shellIn(dir+"/data", "rm shop.db 'old notes'; mkdir -p keys new/sub; for f in settings log keys/a keys/b new/sub/c; do echo edit >$f; done")
	const conflicts = "conflict: both you and the service have changed data/keys/a, data/log, data/shop.db;"
	r := c.Fails(failure.ExitPartial, []string{conflicts}, "deploy", dir)
	t.Log(r)
	c.sendEdits(dir, r)
	c.expectOutput(`^orders\nlines\nown\nedit\nedit\nedit\n$`, "exec", "db", "sh", "-c", "cd /data; cat shop.db log keys/a keys/b new/sub/c settings; test ! -e 'old notes'")
	if saved := c.shellIn(dir, "cat db-data-shop.db"); saved != "orders\n" {
		t.Errorf("the advised copy of the service's version has %q", saved)
	}
	c.Fails(failure.ExitPartial, []string{"edits of data/keys/a, data/log, data/shop.db have", conflicts}, "deploy", dir)

	if r := c.Run("compose", "-f", dir+"/compose.yaml", "run", "db", "true"); r.code != 0 || !strings.Contains(r.err, "data/shop.db have not reached db") {
		t.Errorf("a one-off command does not report the edits: %v", r)
	}

	t.Log("nothing is advised for the files of a stopped service")
	c.Must("stop", "db")
	r = c.Fails(failure.ExitWouldChange, []string{"while db runs"}, "deploy", dir, "--dry-run", "--exit-code")
	t.Log(r)
	if regexp.MustCompile(`blixard (cp|exec) `).MatchString(r.err) {
		t.Error("the advice has a command for files that were not compared")
	}
	c.Must("deploy", dir, "--ignore-edits")

	t.Log("a start that does not send the edit of a read-only mount reports that")
	c.Must("stop", "db")
	putFile(t, dir+"/site/page", "edit\n")
	t.Log(c.Fails(failure.ExitPartial, []string{"db keeps its old files"}, "start", "db"))
	c.Must("compose", "-f", dir+"/compose.yaml", "restart")
	c.Must("restart", "db")
	c.expectOutput(`^edit\norders\n$`, "exec", "db", "cat", "/site/page", "/data/shop.db")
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
