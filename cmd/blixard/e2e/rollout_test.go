package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/testtier"
)

// writeWorkers writes a spec file with replicas of a program, which fails in the version "bad".
func writeWorkers(t *testing.T, dir, version string, replicas int) {
	putFile(t, dir+"/web.blixard.yaml", fmt.Sprintf(`name: web
replicas: %d
memory: 32MiB
restart_policy: never
process: {argv: [/bin/sh, -c, 'echo version $V; [ $V != bad ] && exec sleep 1000'], env: {V: %s}}
---
kind: volume
name: %s-data
size: 16MiB
`, replicas, version, dir[strings.LastIndex(dir, "/")+1:]))
}

func TestRolloutOfSpecFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	writeWorkers(t, dir, "one", 2)
	c.Fails(failure.ExitWouldChange, nil, "deploy", dir, "--dry-run", "--exit-code")
	c.mustPrint([]string{"web new", "2 replicas on n1", "volume shop-data new", "web-2 running after"}, "deploy", "-y", dir)
	c.Prints([]string{`"changes": false`, `"name": "web-2"`}, "deploy", dir, "--dry-run", "--exit-code", "-o", "json")
	c.mustPrint([]string{"web-1 | version one web-2 | version one"}, "logs", "--project", "shop")

	writeWorkers(t, dir, "bad", 2)
	t.Log(c.Fails(failure.ExitError, []string{"| version bad", "web-1 was rolled back to its previous spec (generation 1)"}, "deploy", "-y", dir))
	c.expectStarts("web-1 3/3, web-2 1/1", "web-1", "web-2")
	c.Fails(failure.ExitConflict, []string{"has no live share"}, "vm", "unshare", "web-1")

	c.mustPrint([]string{"shop-data is no longer used, and is kept", "web-2 deleted"}, "project", "delete", dir)
	c.Fails(failure.ExitConflict, []string{"shop-data is deleted", "--yes"}, "project", "delete", "shop", "--volumes")
	c.Must("project", "delete", "shop", "--volumes", "--yes")
	c.expectOutput(`^$`, "volume", "list", "-o", "name")
}

func TestRolloutWithoutItsLockChangesNothing(t *testing.T) {
	t.Parallel()
	api := startCluster(t, 1).Client().API
	ctx := testContext(t)
	id := orPanic(api.Session.CreateSession(ctx, &blixardv1.CreateSessionRequest{Lock: "project/shop"})).Id
	orPanic(api.Volume.CreateVolume(client.IfSession(ctx, id), &blixardv1.CreateVolumeRequest{Name: "a", Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20}}))
	orPanic(api.Session.DeleteSession(ctx, &blixardv1.DeleteSessionRequest{Id: id}))
	if _, err := api.Volume.DeleteVolume(client.IfSession(ctx, id), &blixardv1.DeleteVolumeRequest{Name: "a"}); err == nil {
		t.Error("the cluster accepts a change after the end of its session")
	}
	orPanic(api.Volume.GetVolume(ctx, &blixardv1.GetVolumeRequest{Name: "a"}))
}

func TestRolloutPrefetchReachesHostWithoutVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	file := t.TempDir() + "/kernel"
	host := c.Add("--role", "host").Start().Await()
	host.Join(c.Node(1))
	putFile(t, file, "a new kernel")
	api := c.Node(1).Local().API.Image
	c.Must("--server", c.Node(1).Address, "image", "upload", file)
	image := orPanic(api.ListImages(testContext(t), &blixardv1.ListImagesRequest{})).Images[0]
	isOnHost := func() bool { return orPanic(runTool("find", host.DataDir, "-name", "*"+image.Uid+"*")) != "" }
	before := isOnHost()
	stream := orPanic(api.PrefetchImage(testContext(t), &blixardv1.PrefetchImageRequest{Name: image.Uid, Node: host.Name}))
	defer stream.Close()
	for stream.Receive() {
	}
	if before || stream.Err() != nil || !isOnHost() {
		t.Errorf("the host has the image before: %t, and after: %t (%v)", before, isOnHost(), stream.Err())
	}
}

func TestRolloutsExcludeEachOther(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	copied := t.TempDir() + "/shop"
	blog := t.TempDir() + "/blog"
	writeWorkers(t, dir, "one", 3)
	writeWorkers(t, blog, "one", 1)
	c.Must("deploy", "-y", dir)
	c.Must("deploy", "-y", blog)
	c.expectOutput(`^blog-web-1\n$`, "ps", "-q", "--project", "blog")
	following, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	follower := c.Command(following, "logs", "-f", "--project", "shop")
	lines := bufio.NewScanner(orPanic(follower.StdoutPipe()))
	orPanic(0, follower.Start())

	writeWorkers(t, dir, "two", 3)
	killed := c.Command(t.Context(), "deploy", "-y", dir)
	orPanic(0, killed.Start())
	c.Await("web-1", time.Minute, "is updated", runsGeneration(2))
	orPanic(0, killed.Process.Kill())
	_ = killed.Wait()
	c.Fails(failure.ExitConflict, []string{"has the lock project/shop"}, "deploy", dir, "--timeout", "3s")
	c.mustPrint([]string{"web changed process.env.V"}, "deploy", "-y", dir, "--timeout", "3m")
	c.expectStarts("web-1 2/2, web-2 2/2, web-3 2/2", "web-1", "web-2", "web-3")
	c.mustPrint([]string{"3 replicas, one at a time"}, "project", "rollback", dir)
	c.mustPrint([]string{"Nothing to change."}, "project", "rollback", dir)

	writeWorkers(t, copied, "one", 4)
	c.Fails(failure.ExitConflict, []string{"was last deployed by", dir, "--yes"}, "deploy", copied)
	c.mustPrint([]string{"web changed replicas 3 → 4 start 1 on n1"}, "deploy", copied, "--yes")
	for lines.Text() != "web-4 | version one" {
		if !lines.Scan() {
			t.Fatal("logs -f has not shown the new replica")
		}
	}
	orPanic(0, follower.Process.Kill())
	_ = follower.Wait()
	putFile(t, dir+"/compose.yaml", "services: {}")
	c.Fails(failure.ExitUsage, []string{"several sources", "-f " + dir + "/compose.yaml"}, "deploy", dir)
}

func TestComposeCommandsOnTerminal(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 1)
	dir := t.TempDir() + "/shop"
	c.importImage("debian:12")
	open := func(args ...string) *screen {
		cmd := c.Command(t.Context(), append(args, "--timeout", "10m")...)
		cmd.Dir = dir
		return c.openScreenOf(cmd)
	}
	putFile(t, dir+"/compose.yaml", `services:
  web:
    image: debian:12
    command: sh -c 'echo version $V; [ $V != bad ] && exec sleep 10000'
    init: true
    mem_limit: 64m
    healthcheck: {test: "[ $V != bad ]", interval: 1s}
    deploy: {replicas: 2, update_config: {failure_action: pause}}
`)
	questions := map[string]string{"deploy": "Deploy", "project rollback .": "Roll back", "project delete .": "Delete the project shop"}
	deploy := func(version, answer string, code int, command string) {
		t.Helper()
		putFile(t, dir+"/.env", "V="+version)
		s := open(strings.Fields(command)...)
		plan := s.expect("", `(?s)^.*web .*`+questions[command]+`\? \[y/N\] `)[0]
		s.expectExit(answer+"\n", code)
		<-s.ended
		t.Log(plan + s.text)
	}
	deploy("one", "", failure.ExitError, "deploy")
	c.expectOutput(`^$`, "ps", "-aq")
	deploy("one", "y", 0, "deploy")
	logs := open("logs", "-f", "--project", "shop")
	deploy("two", "y", 0, "deploy")
	logs.expect("", `web-2.* version two`)
	deploy("bad", "y", failure.ExitError, "deploy")
	c.expectStarts("web-1 3/3, web-2 2/2", "web-1", "web-2")
	logs.expect("", `web-1.* version bad`)
	deploy("bad", "y", 0, "project rollback .")
	logs.expect("", `web-1.* version two`)
	c.expectOutput(`^web-\d\nweb-\d\n$`, "ps", "-q", "--project", "shop")
	deploy("two", "y", 0, "project delete .")
	c.expectOutput(`^$`, "ps", "-aq")
}

// A project begins on one machine, with a live share. Two machines join.
func TestComposeGrowsFromOneMachineToThree(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t) + "/shop"
	c := upForImages(t, 1)
	c.importImage("debian:12")
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=", "BLIXARD_TIMEOUT=15m")
	const file = `services:
  migrate: {image: "debian:12", command: "true", mem_limit: 64m}
  app:
    image: debian:12
    command: sh -c 'cat /run/secrets/key | tee -a /notes/log >>/cache/log; exec sleep 10000'
    init: true
    mem_limit: 64m
    volumes: [./notes:/notes, /cache]
    secrets: [key]
    depends_on: {migrate: {condition: service_completed_successfully}}
secrets: {key: {file: key.txt}}
`
	putFile(t, dir+"/compose.yaml", file)
	putFile(t, dir+"/key.txt", "a")
	c.mustPrint([]string{"app new debian:12 start on n1, 1 vCPU, 64 MiB", "The deploy reads " + dir + "/key.txt", "migrate has run on n1"}, "deploy", "-y", dir)
	c.mustPrint([]string{"Nothing to change."}, "deploy", dir)
	putFile(t, dir+"/compose.yaml", strings.Replace(file, ", /cache", "", 1))
	c.Fails(failure.ExitConflict, []string{"unnamed volume of app at /cache"}, "deploy", dir)
	putFile(t, dir+"/compose.yaml", file)

	for range 2 {
		c.Add("--disk", "102400").Start().Await().Join(c.Node(1))
	}
	c.AwaitReady()
	putFile(t, dir+"/key.txt", "b")
	c.mustPrint([]string{"app would not survive the loss of its host", "blixard vm unshare app"}, "deploy", dir)
	c.awaitOutput(`^abab$`, "exec", "app", "cat", "/notes/log", "/cache/log")
	c.Must("vm", "unshare", "app")
	c.awaitOutput(`^abb$`, "exec", "app", "cat", "/notes/log")
	c.Fails(failure.ExitConflict, []string{"live share"}, "project", "rollback", dir)
	c.mustPrint([]string{"app survives the loss of a host: it restarts elsewhere, because its data are on 2 hosts"}, "deploy", dir)
	c.mustPrint([]string{"Nothing to change."}, "deploy", dir)
	c.Await("app", time.Minute, "has copies", func(vm *logv1.VM, _ string) bool { return vm.Spec.Copies == 2 })
	c.Prints([]string{"can take over with all its data"}, "vm", "explain", "app")

	c.mustPrint([]string{"network shop_default removed"}, "project", "delete", dir)
	c.expectOutput(`^$`, "secret", "list", "-o", "name")
	c.Must("deploy", dir)
	c.awaitOutput(`^abbbbabbbb$`, "exec", "app", "cat", "/notes/log", "/cache/log")
	if log := orPanic(os.ReadFile(dir + "/notes/log")); string(log) != "ab" {
		t.Errorf("the local directory has %q", log)
	}
}

func TestRollbacksRepeatNoCompletedJob(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	write := func(version, webVersion string) {
		writeWorkers(t, dir, webVersion, 1)
		putFile(t, dir+"/seed.blixard.yaml", `{name: seed, memory: 32MiB, restart_policy: never, process: {argv: [/bin/echo, `+version+`]}}`)
	}
	write("hunter1", "one")
	c.Must("deploy", "-y", dir)

	write("hunter2", "bad")
	c.mustPrint([]string{"seed changed process.argv[1] restart"}, "deploy", "--dry-run", dir)
	write("hunter2", "two")
	c.Must("deploy", "-y", dir)
	c.Must("project", "rollback", "shop", "-y")
	c.expectOutput(`^hunter1\s+hunter2\s*$`, "logs", "--no-saved", "seed")
	c.awaitOutput(`version one\s*$`, "logs", "--no-saved", "web-1")
}
