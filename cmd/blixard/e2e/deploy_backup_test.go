package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

var (
	savedBackup     = regexp.MustCompile(`Saved db in the backup (\w+)\.`)
	restoreCommand  = regexp.MustCompile(`'(blixard backup restore .*?)' .* saved \w+ ago`)
	rollbackCommand = regexp.MustCompile(`'(blixard [^']*rollback .*?)' brings back`)
)

// printedBy returns the group of a pattern in the output of a command.
func (c *Cluster) printedBy(r result, pattern *regexp.Regexp) string {
	c.t.Helper()
	match := pattern.FindStringSubmatch(r.out + r.err)
	if match == nil {
		c.t.Fatalf("%s is not in %v", pattern, r)
	}
	return match[1]
}

// runAdvised runs a command line from an error.
func (c *Cluster) runAdvised(line string) {
	c.t.Helper()
	for command := range strings.SplitSeq(line, " && ") {
		c.Must(strings.Fields(command)[1:]...)
	}
}

// failTwiceAndRestore deploys two broken versions of the VM db, and follows the advice of the second failure.
func (c *Cluster) failTwiceAndRestore(source func(version string) string) {
	c.t.Helper()
	first := c.Fails(failure.ExitError, nil, "deploy", "-y", "--backup", source("bad"))
	second := c.Fails(failure.ExitError, nil, "deploy", "-y", "--backup", source("worse"))
	c.t.Log(second)

	id := c.printedBy(first, savedBackup)
	command := c.printedBy(second, restoreCommand)
	if !strings.Contains(command, id) || c.printedBy(second, savedBackup) == id {
		c.t.Fatalf("the second deploy must make a new backup, and advise %s", id)
	}
	c.runAdvised(command)
}

func TestDeployBackupBringsBackComposeService(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 1)
	c.importImage("debian:12")
	c.Must("image", "load", "-i", testImage{base: "debian", links: map[string]string{"new": "etc"}}.writeLayout(t), "--name", "debian:13")
	dir := t.TempDir() + "/shop"
	source := func(version string) string {
		image := "debian:13"
		if version == "good" {
			image = "debian:12"
		}
		// The volume files is saved separately, because it has a schedule of its own.
		putFile(t, dir+"/compose.yaml", fmt.Sprintf(`services:
  db:
    image: %s
    command: sh -c 'echo %s | tee -a /data/log /files/log; sync; [ ! -e /new ] && exec sleep 10000'
    healthcheck: {test: "[ ! -e /new ]", interval: 1s}
    init: true
    mem_limit: 64m
    volumes: [data:/data, files:/files]
volumes: {data: {}, files: {x-blixard: {backup: weekly}}}
`, image, version))
		return dir
	}
	c.enableBackups()
	c.Must("deploy", "-y", source("good"))

	c.failTwiceAndRestore(source)
	c.awaitOutput(`^(good\n){4}$`, "exec", "db", "cat", "/data/log", "/files/log")
	c.Must("deploy", source("good"), "--dry-run", "--exit-code")
}

func TestDeployBackupBringsBackFlakeVM(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	source := func(version string) string {
		boot := "emergency"
		if version == "good" {
			boot = "booted"
		}
		// Each start appends its version to the text at the beginning of the disk.
		const mark = `case $0 in *microvm-run) truncate -s 32M data.img; printf '%%s' "$(head -c 99 data.img | tr -d '\0')%s," | dd of=data.img conv=notrunc;; esac`
		return c.projectFlake(guestLine("db", boot, writableVolume), append(bootingLines(t), fmt.Sprintf(mark, version),
			"net='-drive id=log,format=raw,file=data.img,if=none -device virtio-blk-device,drive=log'")...)
	}
	good := source("good")
	c.Fails(failure.ExitConflict, []string{"blixard backup enable"}, "deploy", "-y", "--backup", good)
	repository, _ := c.enableBackups()
	c.mustPrint([]string{"--backup has no data to save."}, "deploy", "-y", "--backup", good)
	system := c.runnerPath("db")

	orPanic(0, os.Rename(repository, repository+".away"))
	c.Fails(failure.ExitError, []string{"nothing was deployed: can't back up db"}, "deploy", "-y", "--backup", source("bad"))
	c.expectStarts("db 1/1", "db")
	orPanic(0, os.Rename(repository+".away", repository))

	c.failTwiceAndRestore(source)
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", good)
	marks, _, _ := strings.Cut(string(orPanic(os.ReadFile(c.workFile("db", "data.img")))), "\x00")
	if marks != "good,good," || c.runnerPath("db") != system {
		t.Errorf("db has the marks %q and the system %s, want %s", marks, c.runnerPath("db"), system)
	}
}

func TestDeployRollsBackFlakeVMWithDataOnRequest(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	flake := func(boot, options string) string {
		return c.projectFlake(`blixard = { project = "shop"; vms.db = {`+options+`}; };`+guestLine("db", boot, writableVolume), sleepingLines...)
	}
	good := flake("booted", "")
	c.Must("deploy", "-y", good)
	c.Fails(failure.ExitError, []string{"db was rolled back to its previous spec (generation 1)"}, "deploy", "-y", flake("emergency", `failureAction = "rollback";`))

	failed := c.Fails(failure.ExitError, []string{"db was not rolled back"}, "deploy", "-y", flake("emergency", ""))
	c.runAdvised(c.printedBy(failed, rollbackCommand))
	c.Must("deploy", "-y", good, "--dry-run", "--exit-code")
}
