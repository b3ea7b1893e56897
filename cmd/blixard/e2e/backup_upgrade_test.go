package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestProjectIsRestoredAfterUpgrades(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	registry := startRegistry(t)
	first := registry.Add("db", idleImage(v1.Config{}))
	nextImage := idleImage(v1.Config{})
	nextImage.programs = map[string]string{"version": "2"}
	next := registry.Add("db2", nextImage)

	c := upForImages(t, 1)
	c.env = append(c.env, "BLIXARD_TIMEOUT=10m")
	dir := filepath.Join(t.TempDir(), "shop")
	port := freePort(t)
	fileWith := func(service, image, more string) string {
		return fmt.Sprintf(`services:
  %s: {image: %s, mem_limit: 64m, env_file: db.env, ports: ["%d:80"], volumes: ["data:/data", "./app.conf:/app.conf:ro"]}
%s
volumes: {data: {}}
`, service, image, port, more)
	}
	write := func(compose, version string) {
		putFile(t, dir+"/compose.yaml", compose)
		putFile(t, dir+"/app.conf", version+"\n")
		orPanic(0, os.Chtimes(dir+"/app.conf", time.Unix(1e9, 0), time.Unix(1e9, 0))) // a deploy compares that time too
		putFile(t, dir+"/db.env", "PASSWORD="+version+"\n")
	}

	original := fileWith("db", first, "")
	write(original, "one")
	c.Must("deploy", dir)
	c.Must("exec", "db", "sh", "-c", "echo good | tee /data/orders >/in-layer")
	c.enableBackups()
	good := c.newestBackup("shop").Id

	for _, upgrade := range []struct {
		name, compose, writer string
		goesDown              bool
	}{
		{name: "down, and up with another image", compose: fileWith("db", next, ""), writer: "db", goesDown: true},
		{name: "the service is renamed", compose: fileWith("postgres", next, ""), writer: "postgres"},
		{name: "the service joins a pod", compose: fileWith("db", next, `  cron: {image: `+next+`, mem_limit: 64m, volumes: ["data:/data"]}`), writer: "cron"},
	} {
		t.Log(upgrade.name)
		if upgrade.goesDown {
			c.Must("compose", "-f", dir+"/compose.yaml", "down")
		}
		write(upgrade.compose, "two")
		c.Must("deploy", "-y", "--prune", dir)
		c.Must("compose", "-f", dir+"/compose.yaml", "exec", "-T", upgrade.writer, "sh", "-c", "echo broken >/data/orders")

		t.Log(c.Must("backup", "restore", "shop", "--at", good))
		c.expectOutput("^good\ngood\none\none\n$", "exec", "db", "sh", "-c", "cat /data/orders /in-layer /app.conf; echo $PASSWORD")
		c.expectOutput("^db\n$", "vm", "list", "-o", "name")
		c.expectOutput("^"+regexp.QuoteMeta(original)+"$", "backup", "files", "shop", "--deployed")
		write(original, "one")
		c.mustEventually("deploy", dir, "--dry-run", "--exit-code")
	}
	c.expectOutput("^PASSWORD=one\n$", "backup", "files", "shop", "db.env", "--at", good)
}

func TestFilesOfAProjectOutliveItsCluster(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	for _, version := range []string{"zero", "first-sesame", "second-sesame"} {
		writeWorkers(t, dir, version, 1)
		old.Must("deploy", "-y", dir)
	}
	old.expectOutput(`V: second-sesame`, "backup", "files", "shop", "--deployed")
	old.expectOutput(`^shop_deployed-files.2\nshop_deployed-files.3\n$`, "secret", "list", "-o", "name")

	for range 2 { // a second rollback changes nothing
		old.Must("project", "rollback", "-y", dir)
		old.expectOutput(`V: first-sesame`, "backup", "files", "shop", "--deployed")
	}

	// A failed deploy has its files only if it stays.
	writeWorkers(t, dir, "bad", 1)
	old.Fails(failure.ExitError, []string{"was rolled back"}, "deploy", "-y", dir)
	old.expectOutput(`V: first-sesame`, "backup", "files", "shop", "--deployed")
	file := dir + "/web.blixard.yaml"
	putFile(t, file, "update_config: {failure_action: pause}\n"+string(orPanic(os.ReadFile(file))))
	old.Fails(failure.ExitError, []string{"blixard project rollback shop"}, "deploy", "-y", dir)
	old.expectOutput(`V: bad`, "backup", "files", "shop", "--deployed")
	old.Must("project", "rollback", "-y", dir)
	old.expectOutput(`V: first-sesame`, "backup", "files", "shop", "--deployed")

	old.AwaitOutput("reads the files of the project shop", "events")
	_, sheet := old.enableBackups()

	old.Must("project", "delete", "-y", "--volumes", dir)
	old.expectOutput(`^$`, "secret", "list", "-o", "name")
	old.Fails(failure.ExitNotFound, []string{"has no files"}, "backup", "files", "shop", "--deployed")
	old.Fails(failure.ExitNotFound, []string{"name one of web.blixard.yaml"}, "backup", "files", "shop", ".env")
	old.expectOutput(`V: first-sesame`, "backup", "files", "shop")
	old.backUp()
	old.deleteMachines()

	c := startEmptyMachine(t)
	c.Must("cluster", "restore", "-y", sheet)
	c.expectOutput(`V: first-sesame`, "backup", "files", "shop", "web.blixard.yaml")
}

func TestInterruptedRestoreKeepsItsFinishedVolumes(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	line := backuptest.RESTBehindLine(t)
	c := startCluster(t, 1)
	dir := filepath.Join(t.TempDir(), "shop")
	const volumeBytes = 8 << 20
	for _, name := range []string{"a", "b", "c"} {
		putFile(t, dir+"/"+name+".blixard.yaml", `name: `+name+`
memory: 32MiB
process: {argv: [/bin/sh, -c, '[ -f data ] || head -c 8M /dev/urandom >data; echo >>starts; echo start $(wc -l <starts); exec sleep 10000']}
`)
	}
	c.Must("deploy", "-y", dir)
	c.awaitOutput(`start 1`, "logs", "c")
	c.Must("backup", "enable", line.Location, "--sheet", filepath.Join(t.TempDir(), "sheet"))

	// interrupt begins the restore on a slow line, and returns its command when some volumes are finished.
	interrupt := func(finished int, end func(*os.Process)) {
		line.BytesPerSecond.Store(volumeBytes / 4)
		restore := c.Command(t.Context(), "backup", "restore", "shop")
		var printed strings.Builder
		restore.Stderr = &printed
		orPanic(0, restore.Start())
		c.Eventually(3*time.Minute, "the volumes are read", func() error {
			count := 0
			for range orPanic(stateOf(testContext(t), c.Client())).KeptVolumes {
				count++
			}
			if count < finished {
				return fmt.Errorf("%d are finished", count)
			}
			return nil
		})
		line.BytesPerSecond.Store(volumeBytes / 40)
		end(restore.Process)
		_ = restore.Wait()
		t.Log(printed.String())
	}
	interrupt(1, func(command *os.Process) { orPanic(0, command.Signal(os.Interrupt)) })
	interrupt(2, func(*os.Process) {
		c.Node(1).Kill()
		c.Node(1).Start().Await()
	})

	line.BytesPerSecond.Store(0)
	before := line.SentBytes.Load()
	c.mustPrint([]string{"has read a/", "has read b/"}, "backup", "restore", "shop")
	if sent := line.SentBytes.Load() - before; sent > volumeBytes*3/2 {
		t.Errorf("the last attempt has read %d bytes, and one volume has %d", sent, volumeBytes)
	}
	for _, name := range []string{"a", "b", "c"} {
		c.awaitOutput(`start 2\s*$`, "logs", "--no-saved", name)
	}
	c.awaitNoLeftovers()
}
